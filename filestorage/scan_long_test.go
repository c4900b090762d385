//go:build long

package filestorage_test

import (
	"testing"
)

func TestAFileCutAtAnyByteHoldsAllEarlierTransactions(t *testing.T) {
	t.Parallel()
	content, ends, dumps := history(t)
	sample := sampler(t, 5)
	for i := 1; i < len(ends); i++ {
		for size := ends[i-1]; size < ends[i]; size++ {
			if size == ends[i-1] || size == ends[i]-1 || sample() {
				reopen(t, content[:size], ends[i-1], dumps[i-1])
			}
		}
	}
	reopen(t, content, len(content), dumps[len(dumps)-1])
}
