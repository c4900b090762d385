package opening

// Start holds the arguments of a mirror's start that only the zeoraid server can pass. The released
// functions have no parameter for it, so the server calls their variants in [Private].
type Start struct {
	// Decided means that Force comes from the stored decision of a restore, and not from the flag -force.
	// Such a Force always applies, is not recorded as a use of the flag, and lowers the default quorums
	// to one until enough backends are in sync.
	Decided bool
}

// Link is embedded in a public type to offer the methods of API, an empty struct, to this module alone.
// It adds no exported name.
type Link[API any] struct{}

func (*Link[API]) api() (api API) { return api }

// Private returns the API of the [Link] in T. See private.go in the packages raidstorage and config.
func Private[T interface{ api() API }, API any]() (api API) { return api }
