package power

import (
	"context"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// SuspendCommand is the system's command to suspend; "" if none is known.
const SuspendCommand = "pmset sleepnow"

var hidIdleTime = regexp.MustCompile(`"HIDIdleTime" = (\d+)`) // nanoseconds

func inUse(ctx context.Context) string {
	if m := hidIdleTime.FindStringSubmatch(output(ctx, "ioreg", "-r", "-d", "1", "-c", "IOHIDSystem")); m != nil {
		if ns, err := strconv.ParseInt(m[1], 10, 64); err == nil && time.Duration(ns) < InputIdle {
			return "somebody is using the machine"
		}
	}
	return ""
}

func keepAwake(ctx context.Context) {
	_ = exec.CommandContext(ctx, "caffeinate", "-i", "-w", strconv.Itoa(os.Getpid())).Run() // it ends by being killed
}

func hasBattery() bool {
	return strings.Contains(output(context.Background(), "pmset", "-g", "batt"), "InternalBattery")
}
