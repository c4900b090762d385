package memstorage

import (
	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/pickleref"
)

var _ raidstorage.Referrer = (*Storage)(nil)

// RefersTo implements [raidstorage.Referrer].
func (s *Storage) RefersTo(data []byte) ([]raidstorage.OID, error) {
	if s.References != nil {
		return s.References(data)
	}
	return pickleref.References(nil, data)
}
