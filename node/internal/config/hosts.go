package config

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

var (
	hostPattern   = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]*$`)
	digitsAndDots = regexp.MustCompile(`^[0-9.]+$`)
)

func checkHost(host string) error {
	if _, err := netip.ParseAddr(host); err != nil && (!hostPattern.MatchString(host) || digitsAndDots.MatchString(host)) {
		return fmt.Errorf("has the host %q", host)
	}
	return nil
}

// address checks host:port, where an empty host is every interface.
func address(v string) error {
	host, port, err := net.SplitHostPort(v)
	if err != nil {
		return errors.New("is not host:port")
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return fmt.Errorf("has the port %q", port)
	}
	if host == "" {
		return nil
	}
	return checkHost(host)
}

// checkHostPort checks host[:port], or "" for none.
func checkHostPort(v string) error {
	if _, err := netip.ParseAddr(strings.Trim(v, "[]")); err == nil || v == "" {
		return nil
	}
	if !strings.Contains(v, ":") {
		return checkHost(v)
	}
	return address(v)
}

// asAdvertised takes auto, which --join has too, for the default.
func asAdvertised(v string) string {
	if strings.EqualFold(v, "auto") {
		return ""
	}
	return withoutSlash(v)
}

// parseRemappedPort reads one value of --advertise-port.
func parseRemappedPort(v string) (flag string, port uint16, err error) {
	flag, number, _ := strings.Cut(v, "=")
	if flag != "listen" && flag != "gossip" && flag != "peer" {
		return "", 0, errors.New("does not begin with the name of a port")
	}
	n, err := strconv.ParseUint(number, 10, 16)
	if err != nil || n == 0 {
		return "", 0, fmt.Errorf("has the port %q", number)
	}
	return flag, uint16(n), nil
}

func checkRemappedPort(v string) error {
	_, _, err := parseRemappedPort(v)
	return err
}

// AdvertisedPort is the last port that --advertise-port gives for the address of a flag, or 0.
func AdvertisedPort(c Config, flag string) (port uint16) {
	for _, v := range c.AdvertisePorts {
		if name, n, _ := parseRemappedPort(v); name == flag {
			port = n
		}
	}
	return port
}

// asHost is a name as the Host header has it, also if it was pasted as a URL.
func asHost(v string) string {
	if u, err := url.Parse(v); err == nil && u.Host != "" && u.User == nil {
		v = withoutDefaultPort(u)
	}
	if strings.HasPrefix(v, "[") && strings.HasSuffix(v, "]") {
		return v[1 : len(v)-1]
	}
	return strings.TrimSuffix(withoutSlash(v), ".")
}

func checkAllowedHost(v string) error {
	if v == "*" {
		return nil
	}
	return errors.Join(needText(v), checkHostPort(v))
}

// asOrigin is a URL as the Origin header has it: without its path and its scheme's default port.
func asOrigin(v string) string {
	if u, err := url.Parse(v); err == nil && u.Scheme != "" && u.Host != "" && u.User == nil {
		return u.Scheme + "://" + withoutDefaultPort(u)
	}
	return v
}

// checkOrigin also accepts what pages without a host send: null and file://.
func checkOrigin(v string) error {
	scheme, host, ok := strings.Cut(v, "://")
	switch {
	case v == "*", v == "null", v == "file://":
		return nil
	case !ok || scheme == "" || host == "":
		return errors.New("is not scheme://host")
	case strings.Contains(v, "*"):
		return errors.New("has a wildcard; name each origin, or give * alone for all")
	case scheme != "http" && scheme != "https": // an app's or a browser extension's own id
		return nil
	}
	return checkHostPort(host)
}

func withoutDefaultPort(u *url.URL) string {
	return strings.TrimSuffix(u.Host, map[string]string{"http": ":80", "https": ":443"}[u.Scheme])
}
