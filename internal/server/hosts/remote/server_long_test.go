//go:build long

package remote_test

import (
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/memstorage"
)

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
