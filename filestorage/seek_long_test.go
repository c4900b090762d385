//go:build long

package filestorage_test

import (
	"fmt"
	"testing"
)

func TestFindingATIDDoesNotScanTheLog(t *testing.T) {
	t.Parallel()
	for name, object := range map[string]func(int) int{
		"new objects":        newObjects,
		"no current records": func(i int) int { return i % 200 },
	} {
		for _, n := range []int{2000, 16_000} {
			t.Run(fmt.Sprint(name, "/", n), func(t *testing.T) {
				t.Parallel()
				l := newRawLog(n, 1000, object, risingTIDs)
				s, f := openCounted(t, l.save(t))
				for _, i := range []int{n / 2, n / 5, n - n/7, 1, n - 1} {
					before := f.n.Load()
					l.wantFound(t, s, i)
					if got := f.n.Load() - before; got > 1<<20 {
						t.Errorf("%d of %d bytes were read to find transaction %d", got, len(l.data), i)
					}
				}
				for i := 1; i < n; i += 97 {
					l.wantFound(t, s, i)
				}
			})
		}
	}
}
