package filestorage

import (
	"sync"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

// verifiedPart is a series of adjacent, intact transactions that a verification has hashed, with the sums of the bytes that
// it has read for that. If the backends agree, the adoption takes these sums, and need not read the bytes again.
type verifiedPart struct {
	sums *logfile.Tentative

	mu       sync.Mutex // guards the fields below
	from, to int64
	last     storage.TID
	rest     int64 // the first transaction with bytes in the block of to
}

// add appends the transaction h, unless that would leave a gap in p. Only undone transactions lie between from and h.
func (p *verifiedPart) add(from int64, h *datafs.TxnHeader) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.to == 0 {
		p.from, p.to, p.rest = from, from, from
	}
	if p.to != from {
		return
	}
	if p.to, p.last = h.Next(), h.TID; from/logfile.BlockSize < p.to/logfile.BlockSize {
		p.rest = from
	}
}

// adoptVerified gives sums to what the latest verification has read, if v agrees with all of it. It returns the position
// of a transaction before which everything has sums.
func (r *logReader) adoptVerified(v *sumkeeper.Verification) (int64, error) {
	p := r.src.verified.Swap(nil)
	if p == nil || !v.Steady || len(v.Except) > 0 {
		return datafs.MagicLen, nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.to == 0 || !isAgreed(v, p.last) {
		return datafs.MagicLen, nil
	}
	if p.from == datafs.MagicLen {
		p.from = 0
	}
	if err := p.sums.Adopt(r.ctx, p.from, p.to); err != nil || !p.sums.IsValid() || r.src.FirstUncovered(0, p.rest) < p.rest {
		return datafs.MagicLen, err
	}
	return p.rest, nil
}
