package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"tandem/node"
	"tandem/node/api"
)

// keysCommand is `keys` with its subcommands, all of which talk to the running node.
func (a *app) keysCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "keys", Short: "List API keys with their usage; create, delete or revoke them cluster-wide", Args: noArgs,
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, _ []string) (any, func(io.Writer) error, error) {
			var list struct {
				Keys  []api.KeyInfo `json:"keys"`
				Notes []string      `json:"notes"`
			}
			if err := c.get(ctx, "/admin/keys", &list); err != nil {
				return nil, nil, err
			}
			a.printNotes(list.Notes)
			if terminalWidth(a.env.Out) > 0 && len(list.Keys) > 0 {
				return list.Keys, func(w io.Writer) error { return printKeysNarrow(w, list.Keys) }, nil
			}
			return list.Keys, func(w io.Writer) error { return printKeys(w, list.Keys) }, nil
		})}
	jsonFlag(cmd, &asJSON)
	cmd.AddCommand(listAlias(cmd), a.createKeyCommand(), a.lockCommand(), a.revokeCommand("delete", "Delete a created key on all nodes"),
		a.revokeCommand("revoke", "Revoke a key on all nodes; this persists across restarts"), a.revokeCommand("unrevoke", "Accept a revoked key again"))
	return cmd
}

func (a *app) createKeyCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "create NAME[:OPTIONS]", Short: "Create a key for the whole cluster, and print it once", Args: exactArgs(1, 1, "a name, such as laptop or ci:infer:30rpm"),
		Long: "OPTIONS are those of --api-key: scopes (infer+models+metrics+admin), limits (60rpm:20000tpm), high or low, and nodisk. The default scope is infer.\n" +
			"Only the key goes to standard output. The cluster stores its hash, so it cannot be shown again.",
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, args []string) (any, func(io.Writer) error, error) {
			name, options, _ := strings.Cut(args[0], ":")
			var key api.CreatedKey
			if err := c.post(ctx, "/admin/keys/create", map[string]string{"name": name, "options": options}, &key); err != nil {
				return nil, nil, err
			}
			a.printNotes(append([]string{fmt.Sprintf("Created %s with the scope %s. Copy the key now: it cannot be shown again.", key.Name, key.Scopes)}, key.Notes...))
			return key, line("%s", key.Key), nil
		})}
	return jsonFlag(cmd, &asJSON)
}

func (a *app) printNotes(notes []string) {
	for _, note := range notes {
		fmt.Fprintln(a.env.Err, printable(note))
	}
}

func (a *app) lockCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "lock", Short: "Make the node require an API key, and use the cluster's keys", Args: noArgs,
		Long: "Nodes that have joined the cluster then lock themselves too. Commands on its machine keep working, because they read the key from the data directory.\n" +
			"Other local clients then need a key, or --trust-network 127.0.0.1. The node also stops sending the cluster secret over plain HTTP.",
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, _ []string) (any, func(io.Writer) error, error) {
			var locked node.NodeLocked
			if err := c.post(ctx, "/admin/keys/lock", map[string]any{}, &locked); err != nil {
				return nil, nil, err
			}
			text := "the node requires an API key, also after a restart"
			if locked.KeyFile != "" {
				text += fmt.Sprintf("\nthe admin key is in %s; `tandem keys create NAME` makes one for a client", locked.KeyFile)
			}
			if locked.Replaced != "" {
				text += fmt.Sprintf("\nthe key %s, which the node generated before it joined, is no longer accepted", locked.Replaced)
			}
			return locked, line("%s", text), nil
		})}
	return jsonFlag(cmd, &asJSON)
}

// keyChange is the response of the routes that delete, revoke and unrevoke.
type keyChange struct {
	Pending []string      `json:"pending"` // nodes that are away
	Key     string        `json:"key"`     // a name or a fingerprint
	Matched []api.KeyInfo `json:"matched"` // nil from a node up to 0.3.0
}

func (a *app) revokeCommand(action, short string) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: action + " NAME|FINGERPRINT|KEY", Short: short, ValidArgsFunction: a.completeKeys, Args: exactArgs(1, 1, "the name or fingerprint of a key, from `tandem keys`, or the key itself"),
		Long: "It prints the keys that it matched, and fails if there are none. A key that you paste is not stored.",
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, args []string) (any, func(io.Writer) error, error) {
			text, err := keyForOlderNode(ctx, c, args[0])
			if err != nil {
				return nil, nil, err
			}
			var response json.RawMessage
			if err := c.post(ctx, "/admin/keys/"+action, map[string]any{"key": text}, &response); err != nil {
				return nil, nil, err
			}
			var change keyChange
			if err := json.Unmarshal(response, &change); err != nil {
				return nil, nil, err
			}
			return response, func(w io.Writer) error { return printKeyChange(w, action, change) }, nil
		})}
	return jsonFlag(cmd, &asJSON)
}

// keyForOlderNode matches a text against the keys of a node up to 0.3.0, which would store it and
// report success whatever it is. Later nodes get the text as it is.
func keyForOlderNode(ctx context.Context, c *client, text string) (string, error) {
	if refusal, _ := errors.AsType[statusError](c.get(ctx, "/auth/key", new(any))); refusal.status != http.StatusNotFound {
		return text, nil
	}
	var list struct{ Keys []api.KeyInfo }
	if err := c.get(ctx, "/admin/keys", &list); err != nil {
		return "", err
	}
	for _, id := range []string{api.Key{Secret: strings.TrimSpace(text)}.Fingerprint(), text} {
		if slices.ContainsFunc(list.Keys, func(k api.KeyInfo) bool { return k.Name == id || k.Fingerprint == id }) {
			return id, nil
		}
	}
	return "", errors.New("that is not a name, fingerprint or key that this node knows, so nothing was changed; `tandem keys` lists them")
}

func printKeyChange(w io.Writer, action string, change keyChange) error {
	for _, k := range change.Matched {
		note := ""
		if action == "unrevoke" && k.Revoked {
			note = ", which stays revoked by another entry"
		}
		fmt.Fprintf(w, "matched %s (fingerprint %s, scope %s)%s\n", cmp.Or(k.Name, "a key without a name"), k.Fingerprint, k.Scopes, note)
	}
	matchedNothing := change.Matched != nil && len(change.Matched) == 0
	where := "on all nodes"
	if len(change.Pending) > 0 {
		where += " but " + printable(strings.Join(change.Pending, ", ")) + ", which will follow on returning"
	}
	switch {
	case action == "delete":
		return line("%s is deleted %s", change.Key, where)(w)
	case action == "revoke":
		return line("%s is revoked %s; undo with `tandem keys unrevoke %[1]s`", change.Key, where)(w)
	case matchedNothing:
		return line("%s is no longer on the list of revocations; it matches no key", change.Key)(w)
	}
	return line("%s is accepted again", change.Key)(w)
}

func printKeys(w io.Writer, keys []api.KeyInfo) error {
	if len(keys) == 0 {
		return line("no API key is required: only this machine can reach the node. Require one with `tandem keys lock` or --api-key")(w)
	}
	t := newTable(w, "NAME", "FINGERPRINT", "SCOPES", "REQUESTS/MIN", "TOKENS/MIN", "STATE", "PRIORITY", "SOURCE", "REQUESTS", "PROMPT", "COMPLETION", "LAST USED")
	for _, k := range keys {
		state := "accepted"
		if k.Revoked {
			state = "revoked"
		} else if k.ClientRevoked {
			state = "client key revoked"
		}
		used := "never"
		if !k.Usage.LastUsed.IsZero() {
			used = k.Usage.LastUsed.Local().Format("2006-01-02 15:04")
		}
		t.row(k.Name, k.Fingerprint, k.Scopes, orNone(k.RequestsMinute), orNone(k.TokensMinute), state, map[int]string{-1: "low", 0: "normal", 1: "high"}[k.Priority],
			k.Source, fmt.Sprint(k.Usage.Requests), fmt.Sprint(k.Usage.PromptTokens), fmt.Sprint(k.Usage.CompletionTokens), used)
	}
	return t.flush()
}

// generatedKeyShown is what a terminal calls api.GeneratedKeyName. A node accepts both names.
const generatedKeyShown = "generated"

// printKeysNarrow fits 80 columns: what most keys leave at its default follows the table.
func printKeysNarrow(w io.Writer, keys []api.KeyInfo) error {
	t := newTable(w, "NAME", "FINGERPRINT", "SCOPES", "REQUESTS", "TOKENS", "LAST USED")
	var footnotes []string
	nameIsFree := !slices.ContainsFunc(keys, func(k api.KeyInfo) bool { return k.Name == generatedKeyShown })
	for _, k := range keys {
		if k.Name == api.GeneratedKeyName && nameIsFree {
			k.Name = generatedKeyShown
		}
		used := "never"
		if !k.Usage.LastUsed.IsZero() {
			used = humanize.Time(k.Usage.LastUsed)
		}
		t.row(k.Name, k.Fingerprint, k.Scopes, fmt.Sprint(k.Usage.Requests), fmt.Sprint(k.Usage.PromptTokens+k.Usage.CompletionTokens), used)
		if notes := keyNotes(k); len(notes) > 0 {
			footnotes = append(footnotes, printable(cmp.Or(k.Name, k.Fingerprint))+": "+strings.Join(notes, ", ")+"\n")
		}
	}
	if err := t.flush(); err != nil || len(footnotes) == 0 {
		return err
	}
	_, err := io.WriteString(w, "\n"+strings.Join(footnotes, ""))
	return err
}

func keyNotes(k api.KeyInfo) (notes []string) {
	add := func(applies bool, note string) {
		if applies {
			notes = append(notes, note)
		}
	}
	add(k.Name == api.GeneratedKeyName, "the key that the cluster generated")
	add(k.Revoked, "revoked")
	add(k.ClientRevoked && !k.Revoked, "its client key is revoked")
	add(k.RequestsMinute > 0, fmt.Sprintf("%d requests a minute", k.RequestsMinute))
	add(k.TokensMinute > 0, fmt.Sprintf("%d tokens a minute", k.TokensMinute))
	add(k.Priority > 0, "high priority")
	add(k.Priority < 0, "low priority")
	add(k.NoDiskCache, "not cached on disk")
	return notes
}
