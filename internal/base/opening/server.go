package opening

// Server is the [Hidden] part of the configuration of a ZEO server.
type Server struct {
	// TempDirs, unless it is nil, replaces the field of that configuration. It is called for each temporary file.
	TempDirs func(storage string) []string
}
