package doctor

import (
	"errors"
	"slices"
	"strings"

	"tandem/internal/platform"
	"tandem/node/internal/admin"
	"tandem/node/internal/kvtransfer"
	"tandem/xfer/fabric"
)

// rdma tells whether KV can move by RDMA here.
func (d *doctor) rdma() {
	infos, err := fabric.Providers()
	if !d.suggestRDMA(platform.RDMADevices(), err) {
		d.judgeRDMA(infos, err)
	}
}

// suggestRDMA warns if RDMA is off although this node and a peer have devices. unavailable is why
// libfabric cannot be used, if so.
func (d *doctor) suggestRDMA(devices []string, unavailable error) (warned bool) {
	if d.Running == nil || d.Running.KV.RDMA != nil || len(devices) == 0 {
		return false
	}
	var peers []string
	for _, m := range d.Running.Cluster.Members {
		if slices.ContainsFunc(d.Running.Cluster.Links, func(l admin.PeerLink) bool { return l.ID == m.ID && l.RDMADevice }) {
			peers = append(peers, m.Name)
		}
	}
	if len(peers) == 0 {
		return false
	}
	remedy := "if you trust that network, start these nodes with --rdma auto; it is not encrypted"
	if unavailable != nil {
		remedy = unavailable.Error() + "; then, " + remedy
	}
	d.warn("RDMA", remedy, "it is off, but this node (%s) and %s have devices", strings.Join(devices, ", "), strings.Join(peers, ", "))
	return true
}

// judgeRDMA compares what there is with what was asked for.
func (d *doctor) judgeRDMA(infos []fabric.Info, err error) {
	const name = "RDMA"
	var hardware, all []string
	for _, i := range infos {
		all = append(all, i.Provider)
		if i.RDMA {
			hardware = append(hardware, i.Provider)
		}
	}
	wanted, provider := d.Config.RDMA != "off" && d.Config.RDMA != "", d.Config.RDMAProvider
	say, remedy := d.warn, "leave --rdma off, or "
	if d.Config.RDMA == "require" {
		say, remedy = d.wrong, "the node will not start: "
	}
	_, addressErr := kvtransfer.RDMAAddress(d.Config)
	switch {
	case err != nil && !wanted && errors.Is(err, fabric.ErrNotBuilt):
		d.ok(name, "this binary was built without it; QUIC and TCP are used")
	case err != nil && !wanted:
		d.ok(name, "libfabric is not installed; it is not needed, QUIC and TCP are used")
	case err != nil:
		say(name, remedy+"fix the reported error", "%v", err)
	case !wanted && len(hardware) > 0:
		d.ok(name, "%s: --rdma auto lets KV use it, unencrypted, on a network that you trust", strings.Join(hardware, ", "))
	case !wanted:
		d.ok(name, "no device; QUIC and TCP are used")
	case addressErr != nil:
		say(name, remedy+"name another interface", "%v", addressErr)
	case provider != "" && !slices.Contains(all, provider):
		say(name, remedy+"choose an available provider", "--rdma-provider %s is not available; available: %s", provider, strings.Join(all, ", "))
	case provider != "" && !slices.Contains(hardware, provider):
		d.warn(name, "software providers are for tests: leave --rdma-provider empty", "%s copies in software, slower than TCP", provider)
	case len(hardware) == 0:
		say(name, remedy+"check the device with fi_info and rdma link", "libfabric finds no RDMA device, only %s", strings.Join(all, ", "))
	default:
		d.ok(name, "%s", strings.Join(hardware, ", "))
	}
}
