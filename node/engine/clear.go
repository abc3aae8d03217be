package engine

// clearedSalt marks an entry whose rows only its running sequence may use.
const clearedSalt = "\x00cleared"

// ClearSlots makes sure that no later request reuses the KV that is in a slot now, on any replica.
// Running sequences continue. It does not wait.
func (e *Engine) ClearSlots() {
	e.replicas.Lock()
	defer e.replicas.Unlock()
	e.clearing.Store(true)
	e.poke()
	for _, m := range e.replicas.members[min(1, len(e.replicas.members)):] {
		m.engine.ClearSlots()
	}
}

// applyClear carries out a pending ClearSlots.
func (e *Engine) applyClear() {
	if !e.clearing.Swap(false) {
		return
	}
	for _, en := range e.cache.entries {
		if en.owner != nil {
			en.salt = clearedSalt
		} else if len(en.tokens) > 0 {
			e.cache.drop(en)
		}
	}
}
