package quorum

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"tandem/cluster/member"
)

// card is what a node tells others of itself.
type card struct {
	ID          member.ID `json:"id"`
	realm                 // where it is
	Incarnation string    `json:"incarnation"`
	MayVote     bool      `json:"may_vote"`
	Steadiness  int       `json:"steadiness,omitempty"`
	Leaving     bool      `json:"leaving,omitempty"` // it is stopping, and passes its vote on

	Voters  []member.ID `json:"voters"`           // of its cluster, as it knows them; see core.weight
	Leader  member.ID   `json:"leader,omitempty"` // of its cluster, ""; nobody
	Changes uint64      `json:"changes"`          // State.Changes
	Applied uint64      `json:"applied"`          // the last entry in its state machine
	Command int         `json:"command"`          // the newest command version that it applies

	Dropped string `json:"dropped,omitempty"` // what merges on that node dropped, for Status

	// Releases up to 0.4.0 send none of these.
	Head       *head     `json:"head,omitempty"`
	SoleVoter  member.ID `json:"sole_voter,omitempty"`  // if its latest configuration has only one
	LogEnd     uint64    `json:"log_end,omitempty"`     // with SoleVoter: the index of its last entry, committed or not
	Behind     member.ID `json:"behind,omitempty"`      // it has lost entries that this peer has committed
	RolledBack string    `json:"rolled_back,omitempty"` // a sentence about its last rollback, for Status
}

// waits tells whether a node has no cluster yet.
func (c card) waits() bool { return c.Cluster == "" }

// request is what Forward carries, response what comes back.
type request struct {
	Version int             `json:"v"`
	Kind    string          `json:"kind"`
	Card    card            `json:"card"`
	Command json.RawMessage `json:"command,omitempty"` // of a change

	Temporary bool      `json:"temporary,omitempty"` // of a leave: the node expects to return
	Node      member.ID `json:"node,omitempty"`      // to remove
}

type response struct {
	Version int       `json:"v"`
	Card    card      `json:"card"`
	Code    string    `json:"code,omitempty"` // "": it went well
	Message string    `json:"message,omitempty"`
	Fields  []string  `json:"fields,omitempty"` // of an InvalidError
	Epochs  [2]uint64 `json:"epochs"`           // of a StaleError
}

const (
	wireVersion = 1

	kindWho    = "who"    // who are you; here is who I am
	kindChange = "change" // append this command
	kindLeave  = "leave"  // remove me
	kindRemove = "remove" // remove a node that will not return
	kindStore  = "store"  // answer once you have stored the changes that my card counts

	codeInvalid   = "invalid"
	codeStale     = "stale"
	codeNotLeader = "not-leader"
	codeUncertain = "uncertain"
	codeBusy      = "busy"
	codeFailed    = "failed"
)

// errNotLeader: the command was not appended; ask somebody else.
var errNotLeader = errors.New("not the leader")

func decodeRequest(data []byte) (request, error) {
	var r request
	if len(data) > forwardBytesMax {
		return r, fmt.Errorf("request of %d bytes; the most is %d", len(data), forwardBytesMax)
	}
	if err := json.Unmarshal(data, &r); err != nil {
		return r, fmt.Errorf("request: %w", err)
	}
	if r.Version != wireVersion {
		return r, fmt.Errorf("request of version %d; this node supports %d: run the same version on all nodes", r.Version, wireVersion)
	}
	return r, r.Card.check()
}

func decodeResponse(data []byte) (response, error) {
	var r response
	if len(data) > forwardBytesMax {
		return r, fmt.Errorf("response of %d bytes; the most is %d", len(data), forwardBytesMax)
	}
	if err := json.Unmarshal(data, &r); err != nil {
		return r, fmt.Errorf("response: %w", err)
	}
	if r.Version != wireVersion {
		return r, fmt.Errorf("response of version %d; this node supports %d: run the same version on all nodes", r.Version, wireVersion)
	}
	return r, r.Card.check()
}

func (c card) check() error {
	if _, err := member.ParseID(string(c.ID)); err != nil {
		return err
	}
	if c.Incarnation == "" {
		return fmt.Errorf("card of node %s without an incarnation", c.ID.Short())
	}
	if len(c.Voters) > nodesMax {
		return fmt.Errorf("card of node %s with %d voters; the most is %d", c.ID.Short(), len(c.Voters), nodesMax)
	}
	if len(c.Dropped) > reasonBytesMax {
		return fmt.Errorf("card of node %s with a merge report of %d bytes; the most is %d", c.ID.Short(), len(c.Dropped), reasonBytesMax)
	}
	if len(c.RolledBack) > reasonBytesMax {
		return fmt.Errorf("card of node %s with a rollback report of %d bytes; the most is %d", c.ID.Short(), len(c.RolledBack), reasonBytesMax)
	}
	for _, s := range []string{c.Cluster, c.Tag, c.Incarnation, string(c.Leader), string(c.SoleVoter), string(c.Behind)} {
		if len(s) > idBytesMax {
			return fmt.Errorf("card of node %s with an id of %d bytes; the most is %d", c.ID.Short(), len(s), idBytesMax)
		}
	}
	return nil
}

// fail puts an error into a response, so that the other side gets the same kind.
func (r *response) fail(err error) {
	var invalid *InvalidError
	var stale *StaleError
	switch r.Message = err.Error(); {
	case errors.As(err, &invalid):
		value := invalid.Value
		r.Code, r.Fields = codeInvalid, []string{invalid.Field, value[:min(len(value), valueBytesMax)], invalid.Allowed}
	case errors.As(err, &stale):
		r.Code, r.Epochs = codeStale, [2]uint64{stale.Have, stale.Got}
	case errors.Is(err, errNotLeader):
		r.Code = codeNotLeader
	case errors.Is(err, ErrUncertain):
		r.Code = codeUncertain
	case errors.Is(err, ErrBusy):
		r.Code = codeBusy
	default:
		r.Code = codeFailed
	}
	if len(r.Message) > reasonBytesMax {
		r.Message = r.Message[:reasonBytesMax]
	}
}

// err is the error that the other side had.
func (r response) err() error {
	switch r.Code {
	case "":
		return nil
	case codeInvalid:
		if len(r.Fields) == 3 {
			return &InvalidError{Field: r.Fields[0], Value: r.Fields[1], Allowed: r.Fields[2]}
		}
	case codeStale:
		return &StaleError{Have: r.Epochs[0], Got: r.Epochs[1]}
	case codeNotLeader:
		return errNotLeader
	case codeUncertain:
		return ErrUncertain
	case codeBusy:
		return ErrBusy
	}
	return fmt.Errorf("node %s refused: %.1024s", r.Card.ID.Short(), r.Message)
}

// HandleForward answers what another node's Forward brings. From must be
// authenticated. Its errors are of the request's form; all else is in the answer.
func (q *Quorum) HandleForward(ctx context.Context, from member.ID, data []byte) ([]byte, error) {
	req, err := decodeRequest(data)
	if err != nil {
		return nil, err
	}
	if req.Card.ID != from {
		return nil, fmt.Errorf("node %s sent the card of node %s", from.Short(), req.Card.ID.Short())
	}
	ctx, cancel := context.WithTimeout(ctx, q.cfg.ChangeLimit)
	defer cancel()
	if _, err := q.current(); err != nil {
		return nil, err // there is nothing yet, or no more, that this node could say of itself
	}
	q.hear(req.Card)
	res := response{Version: wireVersion}
	switch req.Kind {
	case kindWho:
	case kindStore:
		q.storeCopy(ctx, req.Card)
	case kindChange:
		err = q.proposeFor(ctx, req)
	case kindLeave:
		err = q.release(ctx, from, req.Temporary)
	case kindRemove:
		err = q.removeAbsent(ctx, req.Node)
	default:
		err = fmt.Errorf("request of kind %.32q is not known here", req.Kind)
	}
	if err != nil {
		res.fail(err)
	}
	if res.Card = q.card(); res.Card.Incarnation == "" {
		return nil, errors.New("this node's Raft membership is changing; try again")
	}
	return json.Marshal(res)
}

// proposeFor appends another node's command.
func (q *Quorum) proposeFor(ctx context.Context, req request) error {
	k, err := q.current()
	if err != nil {
		return errNotLeader
	}
	if req.Card.realm != k.store.who().realm {
		return errNotLeader // it would land in another cluster
	}
	c, err := decodeCommand(req.Command)
	if err != nil {
		return err
	}
	if c.Change == nil {
		return &InvalidError{Field: "command", Value: "node", Allowed: "a change"}
	}
	if err := q.propose(ctx, k, c); err != nil {
		return err
	}
	if req.Card.Head == nil { // a newer sender waits for its own copy
		q.awaitSecondCopy(ctx, k, q.cfg.Heartbeat)
	}
	return nil
}

// ask sends a request and gives the answer with its card.
func (q *Quorum) ask(ctx context.Context, to member.ID, req request) (response, error) {
	req.Version, req.Card = wireVersion, q.card()
	if req.Card.Incarnation == "" {
		return response{}, errors.New("this node's Raft membership is changing")
	}
	data, err := json.Marshal(req)
	if err != nil {
		return response{}, err
	}
	answer, err := q.cfg.Streams.Forward(ctx, to, data)
	if err != nil {
		return response{}, err
	}
	res, err := decodeResponse(answer)
	if err == nil && res.Card.ID != to {
		err = fmt.Errorf("node %s responded instead of node %s", res.Card.ID.Short(), to.Short())
	}
	if err == nil {
		q.hear(res.Card)
	}
	return res, err
}

// card says who this node is.
func (q *Quorum) card() card {
	k, err := q.current()
	if err != nil {
		return card{ID: q.cfg.Self}
	}
	id, shown := k.store.who(), k.fsm.shown.Load()
	c := card{
		ID: q.cfg.Self, realm: id.realm, Incarnation: id.Incarnation, MayVote: id.MayVote, Steadiness: q.cfg.Steadiness, Leaving: q.leaving.Load(),
		Voters: k.weight(), Leader: k.leader(), Changes: max(id.Changes, shown.state.Changes), Applied: k.raft.AppliedIndex(), Command: commandVersion,
		Dropped: q.merges.dropped(), Head: k.head(), RolledBack: q.rollbackReport(),
	}
	if voters := k.voters(); len(voters) == 1 {
		c.SoleVoter = voters[0]
		c.LogEnd, _ = k.store.end()
	}
	if peer := k.behind.Load(); peer != nil {
		c.Behind = *peer
	}
	return c
}
