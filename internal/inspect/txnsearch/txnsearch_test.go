package txnsearch

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// countedLog is a log that calls expire when it has yielded budget transactions.
type countedLog struct {
	storage.Storage
	txns   []storage.Meta
	budget int
	expire func()
}

func (l *countedLog) LastTID(context.Context) (storage.TID, error) {
	return l.txns[len(l.txns)-1].TID, nil
}

func (l *countedLog) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for _, m := range l.txns {
			if m.TID < from || m.TID > through {
				continue
			}
			if l.budget--; l.budget == 0 {
				l.expire()
			}
			if !yield(&storage.Transaction{Meta: m}, ctx.Err()) {
				return
			}
		}
	}
}

// Bursts with pauses of months between them must neither lose a match nor stall the search.
func TestPagesOfLatestAddUpToAllMatches(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	log, tid := new(countedLog), storage.TIDFromTime(time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC))
	for burst, n := range []int{3, 3 * maxWindowTxns, 1, 2 * maxWindowTxns, 40} {
		tid += 1 << 50
		for range n {
			tid += 1 + storage.TID(random.Int64N(1<<(8*burst)))
			log.txns = append(log.txns, storage.Meta{TID: tid, User: []byte("/acl_users ann"), Description: fmt.Appendf(nil, "/Page/%d/", random.IntN(100))})
		}
	}
	for _, f := range []Filter{
		{Until: storage.MaxTID, Grep: "/page/7/", User: "ann"},
		{Until: storage.MaxTID, User: "nn"},
		{Since: log.txns[2].TID, Until: log.txns[200].TID},
	} {
		var got, want []storage.TID
		for _, m := range slices.Backward(log.txns) {
			if f.Matches(m) && f.Since <= m.TID && m.TID <= f.Until {
				want = append(want, m.TID)
			}
		}
		for pages := 0; f.Until != 0; pages++ {
			ctx, cancel := context.WithCancel(t.Context())
			log.budget, log.expire = 8*maxWindowTxns, cancel
			found, next, err := Latest(ctx, log, f, 50)
			cancel()
			if err != nil || pages > 100 {
				t.Fatalf("%+v: page %d: %v", f, pages, err)
			}
			for _, m := range found {
				got = append(got, m.TID)
			}
			f.Until = next
		}
		if !slices.Equal(got, want) {
			t.Errorf("%+v: %d matches, want %d", f, len(got), len(want))
		}
	}
}
