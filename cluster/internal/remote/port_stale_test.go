package remote_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/cluster/internal/remote"
	"github.com/zeoraid/raidstorage/memstorage"
)

// TestADeposedLeaderGetsNoAnswer: a member that tells its last transaction says that the term
// stands (H9). It must not when a later leader has the member already.
func TestADeposedLeaderGetsNoAnswer(t *testing.T) {
	t.Parallel()
	late := 0
	const rounds = 300 // some in a hundred were late when the old server was only being closed
	for range rounds {
		l := lender(t, inMemory(memstorage.New("member")))
		s := borrow(t, borrowing(t, port(t, nil, map[string]*remote.Exporter{"main/a": l}), 1))
		if _, err := s.LastTID(t.Context()); err != nil {
			t.Fatal(err)
		}
		lend(t, l, 2)
		if _, err := s.LastTID(t.Context()); err == nil {
			late++
		}
	}
	if late > 0 {
		t.Errorf("%d of %d answers came after a later leader had the member", late, rounds)
	}
}
