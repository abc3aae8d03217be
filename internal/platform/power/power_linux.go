package power

import (
	"context"
	"io/fs"
	"os"
	"slices"
	"strings"
)

// SuspendCommand is the system's command to suspend; "" if none is known.
const SuspendCommand = "systemctl suspend"

func inUse(ctx context.Context) string {
	show := []string{"show-session", "--property=Name", "--property=Class", "--property=State", "--property=IdleHint", "--property=LockedHint"}
	sessions := ""
	for line := range strings.Lines(output(ctx, "loginctl", "list-sessions", "--no-legend")) {
		if fields := strings.Fields(line); len(fields) > 0 {
			sessions += output(ctx, "loginctl", append(slices.Clip(show), "--", fields[0])...) + "\n"
		}
	}
	// Without a session, show-session describes logind itself.
	return logindUse(sessions + output(ctx, "loginctl", "show-session", "--property=BlockInhibited"))
}

// logindUse reads groups of NAME=value lines, which are separated by empty lines.
func logindUse(text string) string {
	for group := range strings.SplitSeq(text, "\n\n") {
		p := map[string]string{}
		for line := range strings.Lines(group) {
			name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
			p[name] = value
		}
		// Login screens and service managers have other classes. A closing session has logged out.
		loggedIn := (p["Class"] == "user" || p["Class"] == "user-early") && p["State"] != "closing"
		attended := p["IdleHint"] == "no" && p["LockedHint"] != "yes"
		if loggedIn && attended {
			return p["Name"] + " is using the machine"
		}
		if locks := strings.Split(p["BlockInhibited"], ":"); slices.Contains(locks, "sleep") || slices.Contains(locks, "idle") {
			return "a program inhibits sleep"
		}
	}
	return ""
}

func keepAwake(context.Context) {}

func hasBattery() bool { return batteryIn(os.DirFS("/sys/class/power_supply")) }

// batteryIn ignores an uninterruptible power supply, which has another type, and the batteries of
// devices such as a mouse.
func batteryIn(supplies fs.FS) bool {
	entries, _ := fs.ReadDir(supplies, ".")
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		attribute := func(name string) string {
			data, _ := fs.ReadFile(supplies, e.Name()+"/"+name)
			return strings.TrimSpace(string(data))
		}
		return attribute("type") == "Battery" && attribute("scope") != "Device" && attribute("present") != "0"
	})
}
