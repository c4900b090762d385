package filestorage

import (
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/inspect/nonpickle"
	"github.com/zeoraid/raidstorage/storage"
)

// A record that is not a pickle belongs to another program than ZODB, so it is not ZODB's garbage (rule K23). The pass
// of a search parses all unreachable records anyway, and notes these.

// noteNonPickle adds the object to v.nonPickles if its record at e, whose references cannot be read, is not a pickle.
func (v *tracer) noteNonPickle(e oidindex.Entry, b []byte) error {
	if v.in.s.packs.references != nil { // the program has declared its format
		return nil
	}
	_, data, err := v.decode(e, b)
	if errtype.Is[*storage.CorruptError](err) {
		return nil
	}
	if err == nil && nonpickle.Is(data) {
		v.nonPickles = append(v.nonPickles, e.OID)
	}
	return err
}

// keepNonPickles marks the objects that markReachable has left, and whose records are not pickles.
func (ps *packSearch) keepNonPickles() error {
	s := ps.in.s
	if s.packs.references != nil || ps.marks.Len() == ps.scan.cur.Len() {
		return nil
	}
	if !ps.hasPassed {
		if err := ps.collectReferences(ps.marks.Marker()); err != nil {
			return err
		}
	}
	var kept nonpickle.Kept
	for _, oid := range ps.nonPickles {
		if !ps.marks.Has(oid) {
			ps.marks.AddLeaf(oid)
			kept.Add(oid)
		}
	}
	nonpickle.Report(ps.in.ctx, kept)
	if kept.Objects > 0 && ps.in.req.purpose == toPack {
		s.log.Info("pack keeps unreachable objects whose records are not pickles", "backend", s.path, "objects", kept.Objects)
	}
	return nil
}
