package filestorage

import (
	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

var _ storage.Python2Holder = (*Storage)(nil)

// Python2 reports whether Python 2 wrote the file, in which case Python 3's FileStorage
// refuses to open it. It implements [storage.Python2Holder].
func (s *Storage) Python2() bool { return s.python2.Load() }

// readMagic reads which Python can open the file, for op.
func (s *Storage) readMagic(op string) error {
	var m [magicLen]byte
	if err := osfile.ReadFull(s.f, m[:], 0); err != nil {
		return s.ioError(op, err)
	}
	if string(m[:]) != magic && string(m[:]) != magicPython2 {
		return s.corrupt(&defect{reason: "not a FileStorage file"})
	}
	s.python2.Store(string(m[:]) == magicPython2)
	return nil
}

// adoptMagic has the first transaction of an empty file decide which Python can open it, so
// that a copy of a database of Python 2 is one. The caller holds the commit lock; the sync
// that makes the transaction durable comes after it.
func (s *Storage) adoptMagic(p *pending) error {
	python2 := p.t.meta.Python2
	if p.pos != magicLen || python2 == s.python2.Load() {
		return nil
	}
	m := magic
	if python2 {
		m = magicPython2
	}
	if _, err := s.f.WriteAt([]byte(m), 0); err != nil {
		return s.ioError("vote", err)
	}
	s.python2.Store(python2)
	return nil
}
