package remote_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/mirrortest"
)

// TestVotesAreForetoldOverTwoHosts: the leader knows the objects, and has asked the other host for its room.
func TestVotesAreForetoldOverTwoHosts(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	for _, host := range []string{"one", "two"} { // its own file is the first of the mirror, then the second
		m := p.leads(host, nil)
		tid, err := mirrortest.Commit(m, 1, host)
		if err != nil {
			t.Fatal(err)
		}
		fresh, old := []raidstorage.Plan{{OID: 1, Serial: tid}}, []raidstorage.Plan{{OID: 1, Serial: tid - 1}}
		for !m.Foretell(m, fresh, 1000) {
			select {
			case <-time.After(10 * time.Millisecond):
			case <-t.Context().Done():
				t.Fatal("nothing is foretold")
			}
		}
		if m.Foretell(m, old, 1000) {
			t.Error("a conflict was not foreseen")
		}
		if err := m.Close(); err != nil {
			t.Error(err)
		}
		if m.Foretell(m, fresh, 1000) {
			t.Error("a closed mirror foretells")
		}
	}
}
