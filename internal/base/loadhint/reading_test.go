package loadhint

import "testing"

func TestEachChoiceKeepsTheOthersAndLeavesItsParentAlone(t *testing.T) {
	t.Parallel()
	parent := IgnoreBlobs(WithReading(t.Context(), Reading{Mode: 1, Direct: true}))
	child := NeedBlobs(IntactRecords(HeadersOnly(Optional(parent))))
	if got, want := ReadingOf(child), (Reading{Mode: 1, Direct: true, HeadersOnly: true, IntactRecords: true}); got != want || !IsOptional(child) {
		t.Errorf("the child reads with %+v, want %+v and optional loads", got, want)
	}
	if got, want := ReadingOf(parent), (Reading{Mode: 1, Direct: true, IgnoreBlobs: true}); got != want {
		t.Errorf("the parent reads with %+v, want %+v", got, want)
	}
}

func TestLookingUpTheReadingAllocatesNothing(t *testing.T) {
	ctx := Optional(HeadersOnly(t.Context()))
	if n := testing.AllocsPerRun(10, func() { ReadingOf(ctx) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
