//go:build long

package offline_test

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
)

// TestRandomDamage damages a file at random offsets, with a bias toward ids.
func TestRandomDamage(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	whole := filefixture.Golden(t, "tree.fs")
	txns := filefixture.OffsetsOf(whole).Txn[1:]
	for range filefixture.Sized(100, 15) {
		b := bytes.Clone(whole)
		for range r.IntN(4) {
			b[txns[r.IntN(len(txns)-1)]+r.IntN(8)] ^= 1 << r.IntN(8)
		}
		for range 1 + r.IntN(4) {
			at := r.IntN(len(b) - 600)
			switch r.IntN(5) {
			case 0:
				b[at] ^= 1 << r.IntN(8)
			case 1:
				clear(b[at/512*512:][:512])
			case 2:
				b = slices.Delete(b, at, at+1+r.IntN(500))
			case 3:
				b = slices.Insert(b, at, b[at/2:at/2+r.IntN(300)]...)
			case 4:
				b = b[:len(b)-r.IntN(2000)]
			}
		}
		recoverAny(t, b)
		if t.Failed() {
			return
		}
	}
}
