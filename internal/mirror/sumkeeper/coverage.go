package sumkeeper

// Coverage describes the sums of one backend.
type Coverage struct {
	Bytes, Covered int64 // of the log
	// Uncompared means that the backend has data that another program or an earlier version has written or
	// rewritten, and that no [Verification] with Agreed and Blobs has been adopted since.
	Uncompared bool
	// Rewritten means that another program has changed data that had sums, and [Keeper.Trust] has not followed.
	Rewritten bool
	// Bare means that the log was opened without a file of sums, and [Keeper.Trust] has not followed.
	Bare bool `json:",omitempty"`
	// BareBlobs means that the log was opened beside blobs without a table of sums, and they have not been adopted since.
	BareBlobs bool `json:",omitempty"`
	// Blobs is nil until the blobs have been counted. Version 0.7 never counts them.
	Blobs *BlobCount `json:",omitempty"`
}

// BlobCount is the number of blob files, and of those among them that lack sums.
type BlobCount struct{ Total, Unsummed int64 }
