package blobshape

import "slices"

// Facts is what a read knows about a file that fails its sums, once it has found the recorded contents.
type Facts struct {
	Shape      Shape // of the file, relative to those contents
	Unreadable bool  // the file has a bad sector, so its shape is unknown
	Twin       bool  // another backend has its contents, in another file
	Dissent    bool  // an in-sync backend has other contents, or none
	Copied     bool  // the mirror has copied its contents as known damage
	Lost       bool  // an earlier read has found no intact copy
	Absent     bool  // a backend is unreachable
}

// Remedy is what becomes of that file. The reader gets the recorded contents in any case.
type Remedy int

// The results of [Heal].
const (
	Repair Remedy = iota
	Ask           // the file stays until an operator decides
	Wait          // it stays until the absent backend shows whether it is a twin
)

// Heal decides whether a file that fails its sums is overwritten. It keeps one that a person may have changed on purpose,
// or that was completed after its sums were recorded.
func Heal(f Facts) Remedy {
	mayBeDeliberate := f.Shape == Rewritten || f.Shape == CutAndPadded || f.Twin
	switch {
	case f.Unreadable:
		return Repair
	case f.Shape == Extended:
		return Ask
	case f.Dissent, f.Copied:
		return Repair
	case mayBeDeliberate:
		return Ask
	case f.Absent && !f.Lost:
		return Wait
	}
	return Repair
}

// Candidate is one of the different contents that the backends have for a blob.
type Candidate struct {
	Votes    int  // the distinct files that have it
	Archived bool // the archives vote for it
	Damaged  bool // it is known to fail its sums
	Cut      bool // another candidate, which is not damaged, is an [Extended] form of it
}

// Ballot holds the copies of a blob.
type Ballot struct {
	Candidates []Candidate
	Compared   int // the backends that the verification compares
	Missing    int // those among them that have no readable file
	Absent     int // those that were not asked, and may have any contents
}

// Ground is the reason for the result of [Elect].
type Ground int

// The grounds. The first three have a winner.
const (
	ByMajority  Ground = iota // of the backends, or all files that exist
	ByArchive                 // its vote has broken a tie
	ByLength                  // all other copies are cut forms of the winner
	NoMajority                // also if the majority is damaged
	ArchiveTies               // its vote has canceled the majority
	CutMajority               // it may have been cut, or the others may have gained foreign bytes
)

const noWinner = -1

// Elect returns the index of the candidate that a repair may spread, or -1. One that is damaged or cut wins against no other.
func Elect(b Ballot) (winner int, _ Ground) {
	winner, ground := b.count()
	isCut := func(c Candidate) bool { return c.Cut }
	switch {
	case len(b.Candidates) < 2:
		return winner, ground
	case winner != noWinner && b.Candidates[winner].Damaged:
		winner, ground = noWinner, NoMajority
	case winner != noWinner && !b.Candidates[winner].Cut:
		return winner, ground
	}
	if !slices.ContainsFunc(b.Candidates, isCut) {
		return noWinner, ground
	}
	longest, shorter := noWinner, b.Absent
	for i, c := range b.Candidates {
		switch {
		case c.Cut && c.Archived:
			shorter += c.Votes + 1
		case c.Cut:
			shorter += c.Votes
		case longest != noWinner: // length does not decide between these two
			return noWinner, NoMajority
		default:
			longest = i
		}
	}
	if shorter > b.Candidates[longest].Votes {
		return noWinner, CutMajority
	}
	return longest, ByLength
}

// count returns the result of the votes alone. The archives have one, which never overrules two backends that agree.
func (b Ballot) count() (winner int, _ Ground) {
	majority := slices.IndexFunc(b.Candidates, func(c Candidate) bool { return 2*c.Votes > b.Compared })
	archived := slices.IndexFunc(b.Candidates, func(c Candidate) bool { return c.Archived })
	opposesArchive := func(c Candidate) bool { return !c.Archived && c.Votes > 1 }
	switch {
	case len(b.Candidates) == 1 && b.Missing > 0:
		return 0, ByMajority
	case majority != noWinner:
		if archived != noWinner && archived != majority && b.Candidates[majority].Votes <= b.Candidates[archived].Votes+1 {
			return noWinner, ArchiveTies
		}
		return majority, ByMajority
	case len(b.Candidates) < 2, archived == noWinner, b.Absent > 0, slices.ContainsFunc(b.Candidates, opposesArchive):
		return noWinner, NoMajority
	}
	return archived, ByArchive
}

// Holder has a blob from before a restore, a forced start or a conversion.
type Holder int

// The holders.
const (
	Backend       Holder = iota // the new contents are those of the backend that an operator has chosen
	Archive                     // they are those on which all backends agree
	MarkedArchive               // likewise, and the archived blob is known to be damaged
)

// Replaces reports whether new contents of the given shape take the place of those of holder. An archive is the last
// copy, so it yields to nothing that decay explains.
func Replaces(shape Shape, holder Holder) bool {
	switch holder {
	case Backend:
		return shape != Cut
	case Archive:
		return shape == Extended || shape == Rewritten
	}
	return true
}
