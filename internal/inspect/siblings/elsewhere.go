package siblings

// A storage that refers to a database on another server belongs to a site that this server sees only in part. That
// database may refer back, and cannot be searched (rule K24).

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

const elsewhereAdvice = "that database is not on this server, and object %v refers to it in transaction %v; " +
	"if it is on another server, set pack-gc false on the files of this storage; " +
	"if it is temporary or gone for good, pack once with pack-gc true on all of them, and keep that key if an object in use has such a reference; " +
	"pack-gc true also ignores the encrypted and malformed records of other storages"

// mayReferElsewhere reports whether the packs of m must heed references to other servers, and what is known without
// reading its log does not rule them out.
func (r *round) mayReferElsewhere(m *member) bool {
	if !m.options().HeedsElsewhere {
		return false
	}
	if len(r.members) > 1 && !r.sites.Declared(m.name) { // each name can mean another storage
		return false
	}
	v := r.surveyOf(m)
	if len(r.members) == 1 || !v.complete {
		return true
	}
	return slices.ContainsFunc(slices.Collect(maps.Keys(v.Samples)), func(name string) bool { return r.target(m, name).IsElsewhere() })
}

// checkNoneElsewhere returns an [*Unknown] if a record of r.own, even an old or unreachable one, has a strong reference to a
// database on another server.
func (r *round) checkNoneElsewhere(ctx context.Context) error {
	m := r.own
	if !r.mayReferElsewhere(m) {
		return nil
	}
	var scanner pickleref.Scanner
	var refs []storage.OID
	resolve, isUnrelated := r.resolver(m), true
	for txn, err := range m.transactions(ctx, storage.TID(m.unrelated.Load())+1) {
		if err != nil {
			return err
		}
		for record, err := range txn.Records {
			if err != nil {
				return err
			}
			deadline.Report(ctx)
			if record.Data == nil {
				continue
			}
			if refs, err = scanner.References(refs[:0], record.Data); err != nil {
				isUnrelated = false
				continue
			}
			for i := range scanner.Foreign() {
				isUnrelated = false
				if name := scanner.ForeignDatabase(i); resolve(name).IsElsewhere() {
					return &Unknown{Storage: cmp.Or(name, `""`), Advice: fmt.Sprintf(elsewhereAdvice, record.OID, txn.TID)}
				}
			}
		}
		if isUnrelated {
			m.markUnrelated(txn.TID)
		}
	}
	return nil
}
