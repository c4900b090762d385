package config

// TemporaryStorage is a <temporarystorage> section, in which Zope keeps sessions: a database in memory that is
// lost when the server stops. Old revisions and unreachable objects are dropped automatically.
type TemporaryStorage struct{}

func (*TemporaryStorage) kind() {}

// temporaryStorage reads a <temporarystorage>.
func (b *builder) temporaryStorage(n *node) Kind {
	s := b.section(n)
	defer s.end()
	b.backendKeys(s)
	s.one("name") // only a label, which every generated zeo.conf has
	if b.mirrorDepth > 0 {
		s.fault(n.pos, "%s cannot be a backend of a <raidstorage>, because it packs itself; move it out of that section", s.title())
	}
	return &TemporaryStorage{}
}
