package stock

import "tandem/node/engine"

// shareRows puts m.tensors in the order of the embedded engine, if the rows can cross engines:
// the layers with full attention, then those with a sliding window.
func (m *model) shareRows() {
	period, ok := engine.SharesRows(m.info.Architecture, m.info.KV)
	if !ok || !tested() || m.options.Stage != (engine.StageOptions{}) || m.format.rotation() != "" || len(m.tensors) != 2*len(m.info.KV.Layers) {
		return
	}
	windowed := len(m.format.caches) > 1
	if stated := archNumber(m.weights, "attention.sliding_window_pattern"); windowed && (period == 0 || stated != 0 && stated != period) {
		return // the embedded engine ignores the file's pattern
	}
	var full, window []int
	for layer := range m.info.KV.Layers {
		if windowed && (layer+1)%period != 0 {
			window = append(window, layer)
		} else {
			full = append(full, layer)
		}
	}
	if len(m.format.caches[0].rows) != 2*len(full) {
		return
	}
	m.info.SharedOrder = append(full, window...)
	var ordered []*tensor
	for _, layer := range m.info.SharedOrder {
		ordered = append(ordered, m.tensors[2*layer:2*layer+2]...)
	}
	m.tensors = ordered
}
