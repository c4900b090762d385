package blobshape

import "testing"

// The tests of package verify cover the other ballots with real files.
func TestDoubtfulCopyWinsNoElection(t *testing.T) {
	t.Parallel()
	for name, b := range map[string]Ballot{
		"a damaged majority":               {Candidates: []Candidate{{Votes: 2, Damaged: true}, {Votes: 1}}, Compared: 3},
		"damage that the archive has too":  {Candidates: []Candidate{{Votes: 1, Damaged: true, Archived: true}, {Votes: 1}}, Compared: 2},
		"an absent backend may be shorter": {Candidates: []Candidate{{Votes: 1, Cut: true}, {Votes: 1}}, Compared: 3, Absent: 1},
		"two different shorter copies":     {Candidates: []Candidate{{Votes: 1, Cut: true}, {Votes: 1, Cut: true}, {Votes: 1}}, Compared: 3},
	} {
		if winner, _ := Elect(b); winner >= 0 {
			t.Errorf("%s: candidate %d wins", name, winner)
		}
	}
}
