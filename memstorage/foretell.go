package memstorage

import "github.com/zeoraid/raidstorage"

// Foretell implements [raidstorage.Foreteller].
func (s *Storage) Foretell(voter raidstorage.Storage, plans []raidstorage.Plan, _ int64) bool {
	h := s.handle()
	if voter != raidstorage.Storage(s) || h.closed.Load() {
		return false
	}
	h.db.mu.RLock()
	defer h.db.mu.RUnlock()
	for _, p := range plans {
		cur := h.db.current(p.OID)
		if cur == nil && !p.Check && raidstorage.CheckStoredOID(p.OID, p.Serial) == nil {
			continue
		}
		if cur == nil || cur.tid != p.Serial || cur.data == nil {
			return false
		}
	}
	return true
}

// Packs implements [raidstorage.Foreteller].
func (s *Storage) Packs() uint64 {
	db := s.handle().db
	db.mu.RLock()
	defer db.mu.RUnlock()
	return uint64(db.rewrites) + 1
}
