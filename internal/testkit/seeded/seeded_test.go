package seeded_test

import (
	"bytes"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
)

func TestChangedIsDeterministic(t *testing.T) {
	for _, b := range []string{"", "x", "some longer text"} {
		all := slices.Collect(seeded.Changed(t, 100, []byte(b)))
		again := slices.Collect(seeded.Changed(t, 100, []byte(b)))
		if len(all) != 100 || !slices.EqualFunc(all, again, bytes.Equal) {
			t.Errorf("%q: %q and %q", b, all, again)
		}
		slices.SortFunc(all, bytes.Compare)
		if n := len(slices.CompactFunc(all, bytes.Equal)); b == "some longer text" && n < 90 {
			t.Errorf("only %d of 100 differ", n)
		}
	}
}

func TestSeedVariableChangesTheSequence(t *testing.T) {
	first, before := seeded.Seed(t), slices.Collect(seeded.Changed(t, 10, []byte("text")))
	t.Setenv("RAIDSTORAGE_SEED", "77")
	if seed := seeded.Seed(t); seed != 77 || seed == first {
		t.Errorf("the seed is %d, and was %d", seed, first)
	}
	if slices.EqualFunc(before, slices.Collect(seeded.Changed(t, 10, []byte("text"))), bytes.Equal) {
		t.Error("the changes are the same")
	}
}
