//go:build long

package remote_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster/internal/remote"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// conformRemotely runs the conformance suite on backends that are accessed through the ZEO
// protocol.
func conformRemotely(t *testing.T, f storagetest.Fixture, alone bool) {
	for _, c := range f.Cases() {
		rule := c.Subject + "/" + c.Name
		if beyondProtocol(rule, f.Capabilities) || alone && c.Subject == "notify" { // there is no other writer
			continue
		}
		t.Run(rule, func(t *testing.T) {
			t.Parallel()
			c.Run(t)
		})
	}
}

// A remote leader gets the capabilities of a ZEO server, and more.
func TestRemoteBackendConforms(t *testing.T) {
	t.Parallel()
	for name, fresh := range map[string]func(testing.TB) exported{"memory": freshMemory, "file": freshFile} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conformRemotely(t, exportFixture(remoteCapabilities|rpcOnlyCapabilities,
				func(t testing.TB) exported {
					l := fresh(t)
					l.address = serve(t, nil, map[string]*remote.Exporter{"main/a": l.exporter})
					return l
				},
				func(t testing.TB, l exported) raidstorage.Storage {
					t.Helper()
					return dial(t, dialOptions(t, l.address, l.term))
				}), name == "file")
		})
	}
}

// A host may export a local ZEO server instead of a file.
func TestExportedZEOServerConforms(t *testing.T) {
	t.Parallel()
	conformRemotely(t, exportFixture(remoteCapabilities,
		func(t testing.TB) exported {
			db := memstorage.New("behind")
			return exported{exporter: newExporter(t, viaZEO(t, db)), term: 1, db: db}
		},
		func(t testing.TB, l exported) raidstorage.Storage {
			t.Helper()
			return export(t, l.exporter, l.term)
		}), false)
}

// beyondProtocol reports whether the ZEO protocol cannot satisfy a conformance case. Its packs have
// no argument for garbage collection and a time resolution of 240 ns, and its extensions are dicts.
// A truncation fails open transactions with an error other than a conflict.
func beyondProtocol(rule string, has storagetest.Capability) bool {
	packs := strings.HasPrefix(rule, "pack/") || strings.HasPrefix(rule, "garbage collection/")
	return packs && !has.Has(storagetest.GarbageFinder) || rule == "restore/a copied log is identical" ||
		rule == "truncate/a transaction that began earlier is still checked afterwards"
}

// By returning its last tid, a backend confirms the term (rule H9). It must not do so once a later
// leader has a session.
func TestFencedLeaderGetsNoAnswer(t *testing.T) {
	t.Parallel()
	late := 0
	const rounds = 300 // a few percent failed when fencing only closed the old server
	for range rounds {
		l := newExporter(t, inMemory(memstorage.New("member")))
		s := dial(t, dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": l}), 1))
		if _, err := s.LastTID(t.Context()); err != nil {
			t.Fatal(err)
		}
		export(t, l, 2)
		if _, err := s.LastTID(t.Context()); err == nil {
			late++
		}
	}
	if late > 0 {
		t.Errorf("%d of %d answers came after a later leader had the member", late, rounds)
	}
}
