package hostpower

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestSleepReturnsAfterTheResume(t *testing.T) {
	const never = 24 * time.Hour
	for name, c := range map[string]struct {
		ends, suspends time.Duration // after its start, without the time asleep
		fails          error
		returns        time.Duration
		want           string
	}{
		"ends before the suspend": {ends: 0, suspends: 5 * time.Second, returns: 5 * time.Second},
		"ends after the resume":   {ends: 8 * time.Second, suspends: time.Second, returns: 8 * time.Second},
		"fails":                   {ends: time.Second, suspends: never, fails: errors.New("denied"), returns: time.Second, want: "denied"},
		"has no effect":           {ends: time.Second, suspends: never, returns: time.Second + suspendGrace, want: "still running"},
		"hangs":                   {ends: never, suspends: never, returns: commandTimeout, want: "did not end"},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			wall := func() time.Time {
				if time.Since(start) >= c.suspends {
					return time.Now().Add(time.Hour)
				}
				return time.Now()
			}
			asleep, err := sleep(t.Context(), func(ctx context.Context) error {
				select {
				case <-time.After(c.ends):
				case <-ctx.Done():
				}
				return c.fails
			}, wall)
			if took := time.Since(start); (took - c.returns).Abs() > 2*clockTick {
				t.Errorf("a command that %s: returned after %v, want %v", name, took, c.returns)
			}
			if c.want == "" && (err != nil || asleep.Round(time.Second) != time.Hour) || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
				t.Errorf("a command that %s: asleep for %v, error %v; want the error %q", name, asleep, err, c.want)
			}
		})
	}
}

func TestSleepNoticesAResumeWithAnEarlierClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		wall := func() time.Time {
			if time.Since(start) >= time.Second {
				return time.Now().Add(-time.Hour)
			}
			return time.Now()
		}
		_, err := sleep(t.Context(), func(context.Context) error { return nil }, wall)
		if took := time.Since(start); err != nil || took > 2*time.Second {
			t.Errorf("returned %v after %v, want nil at the resume", err, took)
		}
	})
}

func TestRunReportsTheOutputOfAFailure(t *testing.T) {
	t.Setenv("OF_THE_NODE", "inherited")
	shown := fmt.Sprint(Run(t.Context(), "echo ${GIVEN} %GIVEN% ${OF_THE_NODE} %OF_THE_NODE% && exit 1", []string{"GIVEN=expanded"}))
	if !strings.Contains(shown, "expanded") || strings.Contains(shown, "inherited") {
		t.Errorf("the command's environment: %s", shown)
	}
	if err := Run(t.Context(), "echo fine", nil); err != nil {
		t.Error(err)
	}
	// Both sh and cmd.exe understand this.
	err := Run(t.Context(), "echo access denied 1>&2 && echo"+strings.Repeat(" y", 3000)+" && exit 3", nil)
	if err == nil || !strings.HasPrefix(err.Error(), "exit status 3: access denied y y") || len(err.Error()) > 2*outputMax {
		t.Errorf("got %v", err)
	}
}

func nic(mac, prefix string) NIC { return NIC{mac, netip.MustParsePrefix(prefix)} }

func TestPacketsGoToOwnSubnetsOnly(t *testing.T) {
	own := []NIC{nic("02:00:00:00:00:01", "172.17.0.1/16"), nic("02:00:00:00:00:02", "192.168.5.2/22"), nic("02:00:00:00:00:03", "10.0.0.0/31")}
	packets := Packets(own, []NIC{
		nic("02:00:00:00:00:11", "172.17.0.1/16"), // a container bridge
		nic("02:00:00:00:00:12", "192.168.8.9/16"),
		nic("02:00:00:00:00:13", "10.0.0.1/31"),
		nic("not a MAC", "192.168.4.8/22"),
		{MAC: "02:00:00:00:00:14"},
		nic("aa:bb:cc:dd:ee:0f", "192.168.4.9/8"),
	})
	want := "ffffffffffff" + strings.Repeat("aabbccddee0f", 16)
	if len(packets) != 1 || packets[0].To.String() != "192.168.7.255:9" || hex.EncodeToString(packets[0].Data) != want {
		t.Errorf("got %v", packets)
	}
}

func TestWakeNICs(t *testing.T) {
	nics := []NIC{nic("02:00:00:00:00:01", "10.0.0.2/24"), nic("02:00:00:00:00:02", "192.168.1.2/24")}
	for advertised, want := range map[string][]NIC{"192.168.1.2": nics[1:], "100.64.0.7": nics, "127.0.0.2": nil, "::1": nil} {
		if got := WakeNICs(nics, netip.MustParseAddr(advertised)); !slices.Equal(got, want) {
			t.Errorf("advertised as %s: %v, want %v", advertised, got, want)
		}
	}
}
