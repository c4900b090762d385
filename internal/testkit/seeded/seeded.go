// Package seeded provides seeds and sample sizes for randomized tests. The default seed is fixed, so that a new
// failure points to the last change. RAIDSTORAGE_SEED selects another.
package seeded

import (
	"iter"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"
)

const variable = "RAIDSTORAGE_SEED"

// Env returns the number in an environment variable, and whether it is set.
func Env(t testing.TB, variable string) (uint64, bool) {
	t.Helper()
	text := os.Getenv(variable)
	if text == "" {
		return 0, false
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", variable, err)
	}
	return n, true
}

// Number returns the number in an environment variable, or otherwise if it is not set.
func Number(t testing.TB, variable string, otherwise uint64) uint64 {
	t.Helper()
	if n, ok := Env(t, variable); ok {
		return n
	}
	return otherwise
}

// Seed returns the seed, and logs it.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed := Number(t, variable, 1)
	t.Logf("%s=%d", variable, seed)
	return seed
}

// Size returns the size of a test's sample: long with the build tag long, and otherwise plain.
func Size(plain, long uint64) uint64 {
	if longRun {
		return long
	}
	return plain
}

// Histories returns how many random histories to run, and the first seed. If the environment
// variable requests more than usual, each run uses new seeds. RAIDSTORAGE_FIRST sets the first
// seed.
func Histories(t testing.TB, variable string, usual uint64) (count, first uint64) {
	t.Helper()
	count, more := Env(t, variable)
	if !more {
		return usual, 1
	}
	return count, Number(t, "RAIDSTORAGE_FIRST", uint64(time.Now().UnixNano())/1e6*1e6)
}

// Changed yields n slightly mutated copies of b, as seeds for a fuzz target.
func Changed(t testing.TB, n int, b []byte) iter.Seq[[]byte] {
	t.Helper()
	random := rand.New(rand.NewPCG(Number(t, variable, 1), uint64(len(b))))
	return func(yield func([]byte) bool) {
		for range n {
			if !yield(change(random, slices.Clone(b))) {
				return
			}
		}
	}
}

// Add adds b and n mutated copies of it to the seed corpus of f.
func Add(f *testing.F, n int, b []byte) {
	f.Helper()
	f.Add(b)
	for changed := range Changed(f, n, b) {
		f.Add(changed)
	}
}

func change(random *rand.Rand, b []byte) []byte {
	for range 1 + random.IntN(4) {
		from := random.IntN(len(b) + 1)
		to := min(len(b), from+1+random.IntN(16))
		switch {
		case from == to:
			b = append(b, byte(random.Uint32()))
		case random.IntN(8) == 0:
			b = b[:from]
		case random.IntN(6) == 0:
			b = slices.Delete(b, from, to)
		case random.IntN(5) == 0:
			b = slices.Insert(b, random.IntN(len(b)+1), slices.Clone(b[from:to])...)
		case random.IntN(4) == 0:
			b[from] = []byte{0, 1, 0x7f, 0x80, 0xff}[random.IntN(5)]
		case random.IntN(3) == 0:
			b[from] += byte(1 + 254*random.IntN(2)) // increment or decrement
		default:
			b[from] ^= 1 << random.IntN(8)
		}
	}
	return b
}
