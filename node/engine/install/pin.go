package install

// The pinned release; docs/engines.md says how to move it.
const (
	// Version is the llama.cpp release whose ABI the stock driver is written for.
	Version = "0.7.0"
	// manifestSHA256 authenticates the list of the release's assets and their digests. It is
	// the digest in yzma's download.DefaultVersion.
	manifestSHA256 = "f8fac86089bf92657fd33fa1ea0f2ee147b4c729567a99610c64a150d7ca97d3"
)
