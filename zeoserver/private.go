package zeoserver

import (
	"maps"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/storage"
)

// privateAPI is the result of opening.Private[*Server].
type privateAPI struct{}

type privateLink = opening.Link[privateAPI]

// Add serves one more storage. Like Remove, it must not run concurrently with Suspend, Resume, Shutdown or Close.
func (privateAPI) Add(s *Server, name string, store storage.Storage) error { return s.add(name, store) }

// Remove forgets a suspended storage. The clients that wait for it learn that it is unknown.
func (privateAPI) Remove(s *Server, name string) {
	all := maps.Clone(s.storages())
	if old := all[name]; old != nil {
		delete(all, name)
		s.served.Store(&all)
		close(old.life.replaced)
	}
}
