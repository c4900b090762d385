package storagetest

import "github.com/zeoraid/raidstorage"

func foretellRules() []rule {
	return subject("pre-validated votes", needs{}, rule{name: "a pre-validated vote succeeds", run: func(e *env) {
		f, ok := e.s.(raidstorage.Foreteller)
		if !ok {
			return // it may be left out
		}
		first := e.commit(map[raidstorage.OID]string{1: "a", 2: "b", 3: "c"})
		second := e.commit(objs(2, "b2"))
		e.delete(3, first)
		for oid := range raidstorage.OID(5) {
			for _, serial := range []raidstorage.TID{0, first, second} {
				for _, check := range []bool{false, true} {
					p := raidstorage.Plan{OID: oid, Serial: serial, Check: check}
					if !f.Foretell(e.s, []raidstorage.Plan{p}, 100) {
						continue
					}
					txn := e.begin(raidstorage.Meta{Foretold: true})
					var err error
					if check {
						err = txn.CheckCurrent(e.ctx, oid, serial)
					} else {
						err = txn.Store(e.ctx, oid, serial, []byte("x"))
					}
					if err == nil {
						_, err = txn.Vote(e.ctx)
					}
					if err != nil {
						e.Errorf("%+v was pre-validated but rejected: %v", p, err)
					}
					e.abort(txn)
				}
			}
		}
		before := f.Packs()
		if p, err := raidstorage.Can[raidstorage.Packer](e.s); err == nil && before != 0 {
			e.must("pack", p.Pack(e.ctx, raidstorage.PackOptions{Through: second}))
			if after := f.Packs(); after == before || after == 0 {
				e.Errorf("Packs was %d before a pack, and is %d after it", before, after)
			}
		}
		if f.Foretell(another{e.s}, nil, 0) {
			e.Errorf("a vote on a different storage was pre-validated")
		}
	}})
}

// another is a storage that has one inside.
type another struct{ raidstorage.Storage }
