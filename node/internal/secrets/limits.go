package secrets

// Nothing is ever dropped from the ledger, so commands are refused instead. Creating a key is refused
// long before revoking one is, and deleting one never is.
const (
	ledgerCreateMax = 50_000  // entries
	ledgerRevokeMax = 100_000 // entries
	// ledgerBytesMax bounds the file and a message. It holds several full ledgers of the longest names.
	ledgerBytesMax = 64 << 20

	formerMax = 4096 // uncommitted revocations of older nodes; as many as the Raft state holds

	storedPeersMax = 256  // as many as the Raft state holds
	withdrawnMax   = 4096 // digests in one policy, which must stay within policyBytesMax
	accessFileMax  = 4<<10 + 2*storedPeersMax*policyBytesMax

	// recipientsSentMax ids fit into secretCallMax beside a secret and the pending nodes.
	recipientsSentMax = 80
)
