package zeoserver

import (
	"maps"
	"slices"
	"sync"
)

// Methods returns the number of required arguments of each method in the table, and the sorted names.
func Methods() (names []string, arguments map[string]int) {
	arguments = make(map[string]int)
	for name, m := range methodTable() {
		arguments[name] = m.min
	}
	return slices.Sorted(maps.Keys(arguments)), arguments
}

// MaxReloads is how often a load is repeated.
const MaxReloads = maxReloads

// StallPublication makes a publication stop at the connection from address, until resume is called.
func StallPublication(s *Server, address string) (resume func()) {
	conns := s.connections()
	c := conns[slices.IndexFunc(conns, func(c *conn) bool { return c.nc.RemoteAddr().String() == address })]
	c.out.mu.Lock()
	return sync.OnceFunc(c.out.mu.Unlock)
}

// CloseUpload closes the file to which the only client is uploading a blob, so that the server's own close fails.
func CloseUpload(s *Server) error { return s.connections()[0].upload.file.Seal() }

// UploadBuffer is the size above which a blob gets a temporary file.
const UploadBuffer = uploadBuffer

// ChargedMemory returns what all clients have charged to Config.MemoryBytes.
func ChargedMemory(s *Server) int64 { return s.memory.used.Load() }
