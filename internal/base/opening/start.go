package opening

// Start is the [Hidden] part of a mirror's configuration, which only the zeoraid server sets.
type Start struct {
	// Decided means that Force comes from the stored decision of a restore, and not from the flag -force.
	// Such a Force always applies, is not recorded as a use of the flag, and lowers the default quorums
	// to one until enough backends are in sync.
	Decided bool
	// Origins describes the data of the mirrors that have just been restored, by their names.
	Origins map[string]Origin
	// TempDirs, unless it is nil, replaces the field of the mirror's configuration. It is called for each temporary file.
	TempDirs func() []string
	// IdleTurns, unless it is nil, returns the current limits.IdleTurns for the health checks of local backends.
	IdleTurns func() int
}

// Origin is where the data of a restore has come from. The zero value means foreign files, or an unknown source.
// Decisions store it.
type Origin struct {
	// Served means that an in-sync backend has kept its files, and was at most truncated.
	Served bool `json:"-"`
	// Archived means that the data has come from a backup of this mirror. Blobs is the generations.Generation.Blobs of that run.
	Archived bool   `json:"archived,omitempty"`
	Blobs    string `json:"blobs,omitempty"`
	// Siblings holds the other mirrors of the site that an archive has named, each with a tid of its log.
	Siblings map[string]uint64 `json:"siblings,omitempty"`
}
