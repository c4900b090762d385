package sumkeeper

// Coverage describes the sums of one backend. "Doubts about a backend's data" in docs/develop/internals.md
// lists what sets and clears its flags.
type Coverage struct {
	Bytes, Covered int64 // of the log
	// UncomparedImport means that another program or an earlier version has written some of the data, and that neither a verification
	// nor the second read of a byte copy has found it equal to that of another backend since (rules Q4 and V19).
	UncomparedImport bool `json:"Uncompared"`
	// Rewritten means that another program has changed a log that had sums. It may differ anywhere, until [Keeper.Trust] accepts it.
	Rewritten bool
	// OpenedWithoutSums means that the log had no file of sums at its open, so a person may have replaced it. [Keeper.Trust] clears it.
	OpenedWithoutSums bool `json:"Bare,omitempty"`
	// OpenedWithoutBlobSums means that the blobs had no table of sums at the open, which no crash explains. Their adoption clears it.
	OpenedWithoutBlobSums bool `json:"BareBlobs,omitempty"`
	// Blobs is nil until the blobs have been counted.
	Blobs *BlobCount `json:",omitempty"`
}

// BlobCount is the number of blob files, and of those among them that lack sums.
type BlobCount struct{ Total, Unsummed int64 }
