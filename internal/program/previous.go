package program

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"tandem/internal/platform"
)

// oldestReader is the oldest version that can open all that this program stores. Raise it with any
// change of a stored format that earlier releases would misread.
const oldestReader = "0.5.0-dev"

// previous describes the program that the last upgrade replaced.
type previous struct {
	Version string `json:"version"`
	Build   Build  `json:"build"`
}

// KeepPrevious follows a trial. If that was passed, it copies the program that is about to be
// replaced. The new program does this, because release 0.5.0 keeps no copy of itself.
// An error fails the trial, so that no node is upgraded without a way back.
func (p *Process) KeepPrevious(ctx context.Context) error {
	var result trial
	passed := p.start == ForTrial && p.delegated && p.store.Load(trialRecord, &result) && result.Error == ""
	if !passed || p.store.Attempt().Back {
		return nil
	}
	file, _, _ := platform.Parent()
	version, err := versionOf(ctx, file)
	if err != nil { // the system may not show the parent's program
		file = cmp.Or(p.installedFile(), p.launcher)
		version, err = versionOf(ctx, file)
	}
	if err == nil {
		err = p.store.Keep(version, file)
	}
	if err != nil {
		return fmt.Errorf("cannot keep a copy of the old program: %w", err)
	}
	return nil
}

// Keep copies the program to which this node can go back.
func (s Store) Keep(version, file string) error {
	if err := s.Delete(previousRecord); err != nil {
		return err
	}
	b, err := buildOf(file)
	if err != nil {
		return err
	}
	if err := s.write(previousFile, 0o700, contentOf(file)); err != nil {
		return err
	}
	return s.Save(previousRecord, previous{version, b})
}

func (s Store) previous() (p previous, err error) {
	if !s.Load(previousRecord, &p) || !digestForm.MatchString(p.Build.SHA256) {
		return p, errors.New("no earlier program was kept on the node's machine; install the older release there by hand")
	}
	if IsOlder(p.Version, oldestReader) {
		return p, fmt.Errorf("%s cannot open what the node has stored since; install it by hand, and restore a backup from before the upgrade", p.Version)
	}
	return p, nil
}

// IssueBack signs an order to return to the version that this node ran before its last upgrade.
func (s Store) IssueBack(now time.Time) error {
	p, err := s.previous()
	if err != nil {
		return err
	}
	// Release 0.5.0 may carry this order on, and would never close one whose builds are null.
	return s.issue(Order{Version: p.Version, Issued: now.UTC(), Builds: []Build{}, Back: true})
}

// AddPrevious stores the kept program as a build, if it has the given version.
func (s Store) AddPrevious(version string) (Build, error) {
	p, err := s.previous()
	if err != nil {
		return Build{}, err
	}
	if p.Version != version {
		return Build{}, fmt.Errorf("it has kept %s, not %s; install that release there by hand", p.Version, version)
	}
	return p.Build, s.Add(p.Build, contentOf(filepath.Join(s.DataDir, Dir, previousFile)))
}
