package cmdline

// Other returns a command line of a program other than zeoraid.
func Other(program string, args ...string) string { return program + quote(args) }
