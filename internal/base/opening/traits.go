package opening

// Traits is embedded in storage.Backend, and holds what a mirror must know even if the backend is down. Its only method
// is unexported, so it is no part of that type's API.
type Traits struct {
	// noGC means that the storage accepts a pack with GC, but keeps its garbage.
	noGC bool
}

func (t *Traits) traits() *Traits { return t }

type described interface{ traits() *Traits }

// SetNoGC declares whether the storage of backend keeps its garbage in a pack with GC.
func SetNoGC(backend described, noGC bool) { backend.traits().noGC = noGC }

// HasNoGC returns what [SetNoGC] has declared.
func HasNoGC(backend described) bool { return backend.traits().noGC }
