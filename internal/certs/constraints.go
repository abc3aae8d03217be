package certs

import (
	"crypto/x509"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/net/publicsuffix"
)

// What the authority may always sign, so that an installed copy also covers later machines:
// addresses and names that the internet does not route or resolve.
var (
	privateNetworks = prefixes("10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12", "192.168.0.0/16", "::1/128", "fc00::/7", "fe80::/10")
	privateDomains  = []string{"home.arpa", "internal", "lan", "local", "localhost"}
)

// clusterNamesMax bounds the names in the authority's certificate, which every handshake carries.
const clusterNamesMax = 256

func prefixes(texts ...string) (out []netip.Prefix) {
	for _, text := range texts {
		out = append(out, netip.MustParsePrefix(text))
	}
	return out
}

// isPrivate reports whether every copy of the authority covers a name or an address.
func isPrivate(name string) bool {
	if ip, err := netip.ParseAddr(name); err == nil {
		return slices.ContainsFunc(privateNetworks, func(p netip.Prefix) bool { return p.Contains(ip) })
	}
	return slices.ContainsFunc(privateDomains, func(domain string) bool { return name == domain || strings.HasSuffix(name, "."+domain) })
}

func isAddress(name string) bool { return net.ParseIP(name) != nil }

// hostName leaves out what would make strict clients refuse the whole certificate.
var hostName = regexp.MustCompile(`^(\w([\w-]{0,61}\w)?\.)*\w([\w-]{0,61}\w)?$`)

func isHostName(name string) bool {
	lastLabel := name[strings.LastIndexByte(name, '.')+1:]
	return len(name) <= 253 && hostName.MatchString(name) && strings.Trim(lastLabel, "0123456789") != ""
}

// beyondPrivate lists the names and addresses that need a constraint of their own, sorted.
func beyondPrivate(names []string) []string {
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return isPrivate(name) || !isAddress(name) && !isHostName(name) })
	return slices.Compact(slices.Sorted(slices.Values(names[:min(len(names), clusterNamesMax)])))
}

// constrain limits an authority to what is private, and to some further names.
func constrain(root *x509.Certificate, names []string) {
	root.PermittedDNSDomainsCritical = true
	root.PermittedDNSDomains = slices.Clone(privateDomains)
	networks := slices.Clone(privateNetworks)
	for _, name := range names {
		if ip, err := netip.ParseAddr(name); err == nil {
			networks = append(networks, netip.PrefixFrom(ip.Unmap(), ip.Unmap().BitLen()))
			continue
		}
		root.PermittedDNSDomains = append(root.PermittedDNSDomains, name)
		// A constraint includes all subdomains, and a machine may be called dev or media.
		if suffix, public := publicsuffix.PublicSuffix("site." + name); public && strings.HasSuffix(suffix, name) {
			root.ExcludedDNSDomains = append(root.ExcludedDNSDomains, "."+name)
		}
	}
	for _, p := range networks {
		root.PermittedIPRanges = append(root.PermittedIPRanges, &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())})
	}
}
