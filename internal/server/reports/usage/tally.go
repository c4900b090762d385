package usage

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// maxNames is how many users, paths or days a tally tracks.
const maxNames = 1 << 13

// tally sums up growth by name in bounded memory, by lossy counting. When it is full, it forgets the
// lighter half of the names. A name that is added afterwards may have been among them, so its weight
// starts at the highest that was forgotten. A name with more than about 2/maxNames of the total
// weight is therefore never lost.
type tally struct {
	names     map[string]*tallied
	forgotten int64
}

type tallied struct {
	Growth
	weight int64 // an upper bound of the name's bytes and blob bytes
}

func (t *tally) add(name []byte, bytes, blobBytes int64) {
	e := t.names[string(name)]
	if e == nil {
		if t.names == nil {
			t.names = make(map[string]*tallied)
		} else if len(t.names) >= maxNames {
			t.forget()
		}
		e = &tallied{Growth: Growth{Name: string(name), Approximate: t.forgotten > 0}, weight: t.forgotten}
		t.names[e.Name] = e
	}
	e.Transactions++
	e.Bytes += bytes
	e.BlobBytes += blobBytes
	e.weight += bytes + blobBytes
}

func (t *tally) forget() {
	weights := make([]int64, 0, len(t.names))
	for _, e := range t.names {
		weights = append(weights, e.weight)
	}
	slices.Sort(weights)
	t.forgotten = weights[len(weights)/2]
	maps.DeleteFunc(t.names, func(_ string, e *tallied) bool { return e.weight <= t.forgotten })
}

// sorted returns all names in the given order.
func (t *tally) sorted(order func(a, b Growth) int) []Growth {
	all := make([]Growth, 0, len(t.names))
	for _, e := range t.names {
		all = append(all, e.Growth)
	}
	slices.SortFunc(all, order)
	return all
}

func byName(a, b Growth) int { return strings.Compare(a.Name, b.Name) }

// largest returns the names that have added the most.
func (t *tally) largest() []Growth {
	all := t.sorted(func(a, b Growth) int {
		return cmp.Or(cmp.Compare(b.Bytes+b.BlobBytes, a.Bytes+a.BlobBytes), byName(a, b))
	})
	return slices.Clone(all[:min(len(all), maxRows)])
}

// ranking keeps the maxRows largest values, largest first. Of equal values, the earlier ranks higher.
type ranking[T any] struct {
	sizes  []int64
	values []T
}

// admits reports whether add would keep a value of this size.
func (r *ranking[T]) admits(size int64) bool {
	return len(r.sizes) < maxRows || size > r.sizes[maxRows-1]
}

func (r *ranking[T]) add(size int64, value T) {
	at := len(r.sizes)
	for at > 0 && r.sizes[at-1] < size {
		at--
	}
	n := min(len(r.sizes)+1, maxRows)
	r.sizes, r.values = slices.Insert(r.sizes, at, size)[:n], slices.Insert(r.values, at, value)[:n]
}
