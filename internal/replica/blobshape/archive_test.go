package blobshape

import "testing"

func TestArchiveBreaksNoTieWhileABackendIsAbsent(t *testing.T) {
	t.Parallel()
	for absent, want := range []int{0, -1} {
		b := Ballot{Candidates: []Candidate{{Votes: 1, Archived: true}, {Votes: 1}}, Compared: 2 + absent, Absent: absent}
		if winner, _ := Elect(b); winner != want {
			t.Errorf("%d backends are absent: the winner is %d, want %d", absent, winner, want)
		}
	}
}
