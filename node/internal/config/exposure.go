package config

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
)

// Exposure is who can reach a node, and how: the values of some settings, by name. It is stored, so
// it has no credential.
type Exposure map[string]string

// Entries of an Exposure that are not the value of a setting.
const (
	hasOwnKeys  = "has-keys"
	requiresKey = "requires-key"
)

// ExposureOf describes a start. locked says that the node requires an API key.
func ExposureOf(c Config, locked bool) Exposure {
	return Exposure{
		"listen":        c.Listen,
		"tls":           c.TLS,
		"tls-cert":      c.TLSCert,
		"trust-network": strings.Join(c.TrustNetworks, ","),
		"allow-host":    strings.Join(c.AllowHosts, ","),
		"allow-origin":  strings.Join(c.AllowOrigins, ","),
		hasOwnKeys:      strconv.FormatBool(len(c.APIKeys) > 0),
		requiresKey:     strconv.FormatBool(locked),
	}
}

// ExposureChange is a way in which a start is more open than the last one, or no longer reachable.
type ExposureChange struct{ Message, Remedy string }

// Since compares a start with the last one. It finds nothing if that is unknown.
func (now Exposure) Since(last Exposure) (changes []ExposureChange) {
	if len(last) == 0 {
		return nil
	}
	add := func(message, command string) {
		changes = append(changes, ExposureChange{message, "to keep the old way, run " + command + ", and start again"})
	}
	if message := listenChange(last["listen"], now["listen"]); message != "" {
		add(message, restore("listen", last["listen"]))
	}
	switch {
	case last[hasOwnKeys] == "true" && now[hasOwnKeys] != "true" && now[requiresKey] == "true":
		add("the keys that the last start had in --api-key are no longer accepted", "`tandem config set api-key KEY`")
	case last[hasOwnKeys] == "true" && now[requiresKey] != "true":
		add("this node no longer requires an API key", "`tandem config set api-key KEY`")
	case last[requiresKey] == "true" && now[requiresKey] != "true":
		changes = append(changes, ExposureChange{"this node no longer requires an API key from programs on this machine", "to require one at any address, run `tandem keys lock`"})
	}
	switch {
	case last.hasTLS() == now.hasTLS():
	case now.hasTLS():
		add("this node now serves HTTPS, so clients that use http:// are refused", "`tandem config set tls off` and unset any tls-cert and tls-key")
	case last["tls"] == "auto":
		add("this node no longer serves HTTPS", restore("tls", "auto"))
	default:
		add("this node no longer serves HTTPS", restore("tls-cert", last["tls-cert"])+" and `tandem config set tls-key FILE`")
	}
	for _, list := range []struct{ name, gained, lost string }{
		{"trust-network", "%s can now use models without a key", "%s now needs a key"},
		{"allow-host", "the host name %s is now accepted", "the host name %s is no longer accepted"},
		{"allow-origin", "web pages at %s may now call this node", "web pages at %s may no longer call this node"},
	} {
		command := restore(list.name, last[list.name])
		if gained := missingFrom(last[list.name], now[list.name]); gained != "" {
			add(fmt.Sprintf(list.gained, gained), command)
		}
		if lost := missingFrom(now[list.name], last[list.name]); lost != "" {
			add(fmt.Sprintf(list.lost, lost), command)
		}
	}
	return changes
}

func (e Exposure) hasTLS() bool { return e["tls"] == "auto" || e["tls-cert"] != "" }

// listenChange is "" if the same clients reach the node at the same address.
func listenChange(last, now string) string {
	lastHost, lastPort, _ := net.SplitHostPort(last)
	host, port, _ := net.SplitHostPort(now)
	everywhere := net.ParseIP(cmp.Or(host, "::")).IsUnspecified()
	sameHost := host == lastHost || everywhere || IsLoopback(last) && IsLoopback(now)
	switch {
	case !IsLoopback(last) && IsLoopback(now):
		return "other devices can no longer reach this node: it last listened on " + last
	case IsLoopback(last) && !IsLoopback(now):
		return "this node is now open to other devices that have a key; at its last start it was not"
	case !sameHost || port != lastPort && lastPort != "0":
		return fmt.Sprintf("this node listens on %s, so clients no longer reach it at %s", now, last)
	}
	return ""
}

// restore is the command that stores a setting's earlier value.
func restore(name, value string) string {
	switch {
	case value == "":
		return fmt.Sprintf("`tandem config unset %s` and omit --%[1]s", name)
	case strings.ContainsAny(value, " *[]\\"):
		value = "'" + value + "'"
	}
	return fmt.Sprintf("`tandem config set %s %s`", name, value)
}

// missingFrom lists the items that a list lacks. All three are separated by commas.
func missingFrom(list, items string) string {
	have := strings.Split(list, ",")
	missing := slices.DeleteFunc(strings.Split(items, ","), func(item string) bool { return item == "" || slices.Contains(have, item) })
	return strings.Join(missing, ",")
}
