package doctor

import (
	"context"
	"io/fs"
	"os/exec"
	"strings"
	"time"
)

const (
	ethtoolTimeout = 5 * time.Second
	// lowerDepthMax covers a VLAN on a bridge on a bond.
	lowerDepthMax = 4
)

// wakeOnLAN checks that a magic packet for an interface wakes this machine. interfaces is
// /sys/class/net. ethtool returns what that program prints for a card; only root gets its Wake-on lines.
func (d *doctor) wakeOnLAN(interfaces fs.FS, on string, ethtool func(card string) string) {
	const name, otherwise = "wake-on-LAN", "give another node a --wake-command for this one"
	if _, err := fs.Stat(interfaces, "."); err != nil {
		d.warn(name, "allow a wired card to wake the machine in the system's power or device settings, or "+otherwise, "its setting cannot be read on this system")
		return
	}
	cards := physicalCards(interfaces, on, lowerDepthMax)
	if len(cards) == 0 {
		d.warn(name, "advertise the address of a wired card, or "+otherwise, "the advertised address is not on a network card, so no magic packet can wake this node")
	}
	for _, card := range cards {
		report := ethtool(card)
		supported, known := field(report, "Supports Wake-on:")
		enabled, _ := field(report, "Wake-on:")
		data, _ := fs.ReadFile(interfaces, card+"/device/power/wakeup")
		wakeup := strings.TrimSpace(string(data)) // empty if the driver does not say
		enable := "run `sudo ethtool -s " + card + " wol g`, and make that permanent in the network settings"
		switch _, err := fs.Stat(interfaces, card+"/phy80211"); {
		case err == nil:
			d.warn(name, "use a cable, or "+otherwise, "%s is a Wi-Fi card, which usually cannot wake a machine", card)
		case !known && strings.Contains(report, "Link detected") && !strings.Contains(report, "not permitted"), known && !strings.Contains(supported, "g"):
			d.warn(name, otherwise, "%s does not support magic packets", card)
		case known && !strings.Contains(enabled, "g"), wakeup == "disabled":
			d.warn(name, enable, "it is disabled on %s", card)
		case known:
			d.ok(name, "enabled on %s; the firmware must allow it too", card)
		case wakeup == "enabled":
			d.ok(name, "%s may wake the machine; `sudo ethtool %s` should also show \"Wake-on: g\"", card, card)
		default:
			d.warn(name, "check that `sudo ethtool "+card+"` shows \"Wake-on: g\"", "the setting of %s cannot be read without root and ethtool", card)
		}
	}
}

// physicalCards resolves an interface to its cards: itself, or those below a bridge, bond or VLAN.
func physicalCards(interfaces fs.FS, name string, depth int) (cards []string) {
	if name == "" || depth == 0 {
		return nil
	}
	if _, err := fs.Stat(interfaces, name+"/device"); err == nil {
		return []string{name}
	}
	entries, _ := fs.ReadDir(interfaces, name) // it may have been removed
	for _, e := range entries {
		if lower, ok := strings.CutPrefix(e.Name(), "lower_"); ok {
			cards = append(cards, physicalCards(interfaces, lower, depth-1)...)
		}
	}
	return cards
}

// field returns the rest of the first line that begins with a label.
func field(text, label string) (string, bool) {
	for line := range strings.Lines(text) {
		if value, ok := strings.CutPrefix(strings.TrimSpace(line), label); ok {
			return value, true
		}
	}
	return "", false
}

// runEthtool returns "" if the program is not installed.
func runEthtool(card string) string {
	ctx, cancel := context.WithTimeout(context.Background(), ethtoolTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "ethtool", card)
	cmd.Env = []string{"LC_ALL=C"}
	out, _ := cmd.CombinedOutput()
	return string(out)
}
