package program

import (
	"cmp"
	"context"
	"errors"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"
)

// committed is the Unix time of this program's commit. The linker sets it.
var committed string

func commitTime() int64 {
	seconds, _ := strconv.ParseInt(committed, 10, 64) // a build without Git has none
	return seconds
}

// IsOlder reports whether a version precedes another: 0.5.0 precedes 0.10.0-dev, which precedes
// 0.10.0. A version without a number is neither older nor newer.
func IsOlder(version, than string) bool { return compareVersions(version, than) < 0 }

// Precedes reports whether the order's program is older than this one, which has the given version.
// If the versions do not decide, the commits do, and an unknown commit counts as the older one.
func (o Order) Precedes(running string) bool {
	return cmp.Or(compareVersions(o.Version, running), cmp.Compare(o.Committed, commitTime())) < 0
}

func compareVersions(a, b string) int {
	rankA, rankB := rank(a), rank(b)
	if rankA == nil || rankB == nil {
		return 0
	}
	return slices.Compare(rankA, rankB)
}

// rank is the release number, followed by -1 for a pre-release and else by 0. It is nil without a number.
func rank(version string) (parts []int) {
	version, _, _ = strings.Cut(version, "+")
	version, _, prerelease := strings.Cut(version, "-")
	if !strings.Contains(version, ".") { // a commit id may consist of digits
		return nil
	}
	for part := range strings.SplitSeq(version, ".") {
		n, err := strconv.Atoi(part)
		if err != nil {
			return nil
		}
		parts = append(parts, n)
	}
	if prerelease {
		return append(parts, -1)
	}
	return append(parts, 0)
}

// versionOf runs a program to ask for its version.
func versionOf(ctx context.Context, file string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	var output lastBytes
	cmd := exec.CommandContext(ctx, file, "version")
	cmd.Stdout = &output
	cmd.WaitDelay = time.Second
	if err := cmd.Run(); err != nil {
		return "", err
	}
	if words := strings.Fields(string(output)); len(words) > 1 && versionForm.MatchString(words[1]) {
		return words[1], nil
	}
	return "", errors.New("the program does not print its version")
}
