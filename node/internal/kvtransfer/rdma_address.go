package kvtransfer

import (
	"fmt"
	"net"
	"strings"

	"tandem/node/internal/config"
)

// localInterface is a network interface that is up, with its addresses.
type localInterface struct {
	name string
	ips  []net.IP
}

// RDMAAddress is the IP address that RDMA binds to: that of --rdma-interface, else
// --advertise. It is empty if the provider may choose.
func RDMAAddress(c config.Config) (string, error) {
	if c.RDMAInterface == "" {
		if host := strings.Trim(c.Advertise, "[]"); net.ParseIP(host) != nil {
			return host, nil
		}
		return "", nil
	}
	interfaces, err := localInterfaces()
	if err != nil {
		return "", fmt.Errorf("--rdma-interface: %w", err)
	}
	return interfaceAddress(c.RDMAInterface, interfaces)
}

func localInterfaces() ([]localInterface, error) {
	all, err := net.Interfaces()
	var out []localInterface
	for _, i := range all {
		addrs, err := i.Addrs()
		if err != nil || i.Flags&net.FlagUp == 0 {
			continue
		}
		local := localInterface{name: i.Name}
		for _, a := range addrs {
			if n, ok := a.(*net.IPNet); ok {
				local.ips = append(local.ips, n.IP)
			}
		}
		out = append(out, local)
	}
	return out, err
}

// interfaceAddress resolves an interface name or a local address. It prefers IPv4 and
// skips link-local IPv6 addresses, whose zone means nothing to a peer.
func interfaceAddress(want string, interfaces []localInterface) (string, error) {
	wantIP := net.ParseIP(strings.Trim(want, "[]"))
	var best net.IP
	var usable []string
	for _, i := range interfaces {
		for _, ip := range i.ips {
			if ip.To4() == nil && ip.IsLinkLocalUnicast() {
				continue
			}
			usable = append(usable, fmt.Sprintf("%s (%s)", i.name, ip))
			if (i.name == want || ip.Equal(wantIP)) && (best == nil || best.To4() == nil && ip.To4() != nil) {
				best = ip
			}
		}
	}
	if best == nil {
		return "", fmt.Errorf("--rdma-interface: %.64q is not a local interface that is up and has an IP address; available: %s", want, strings.Join(usable, ", "))
	}
	return best.String(), nil
}
