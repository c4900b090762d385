package verify

// This file collects the facts from which blobshape.Elect chooses among the copies of a blob, and describes them.

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
)

// candidate is one of the different contents of a blob.
type candidate struct {
	blobshape.Candidate
	copies     []blobCopy
	failsSums  bool                 // unlike Damaged, even if another copy satisfies them
	difference blobshape.Difference // from the first candidate
}

func (c candidate) size() int64 { return c.copies[0].sum.Size }

// election is the choice among the copies of a blob.
type election struct {
	candidates []candidate // the shortest first
	archive    string      // the name of one that votes for a candidate
	ground     blobshape.Ground
	voters     []blobCopy // for the winner, if any; the first is the source of a repair, and has a stamp if any has
}

// elect chooses among the copies of blob b. It reads those again that differ in length.
func (v *verification) elect(ctx context.Context, b compare.BlobID, copies []blobCopy) (e election, _ error) {
	existing := except(copies, func(c blobCopy) bool { return c.sum == nil })
	for rest := existing; len(rest) > 0; rest = except(rest, rest[0].matches) {
		same := except(rest, func(c blobCopy) bool { return !c.matches(rest[0]) })
		isLost := func(c blobCopy) bool { return v.isLostOn(c.replica, b) }
		facts := blobshape.Candidate{Votes: len(independent(same)), Damaged: slices.ContainsFunc(same, isLost)}
		failsSums := slices.ContainsFunc(same, func(c blobCopy) bool { return v.hasFaultOn(c.replica, b) })
		e.candidates = append(e.candidates, candidate{Candidate: facts, copies: same, failsSums: failsSums})
	}
	slices.SortStableFunc(e.candidates, func(a, b candidate) int { return cmp.Compare(a.size(), b.size()) })
	if err := v.compareShapes(ctx, e.candidates); err != nil {
		return e, err
	}
	ballot := blobshape.Ballot{Compared: len(v.sides), Missing: len(copies) - len(existing), Absent: len(v.sides) - len(copies)}
	for i := range e.candidates {
		c := &e.candidates[i]
		if len(e.candidates) > 1 { // otherwise the archives need not be listed
			if archives := v.votingArchives(ctx, b); allHold(archives, b, c.copies[0].sum.SHA256) {
				c.Archived, e.archive = true, archives[0].name
			}
		}
		ballot.Candidates = append(ballot.Candidates, c.Candidate)
	}
	var winner int
	if winner, e.ground = blobshape.Elect(ballot); winner < 0 {
		return e, ctx.Err()
	}
	e.voters = sourceFirst(independent(e.candidates[winner].copies))
	wins := func(c blobCopy) (Replica, bool) { return c.replica, c.matches(e.voters[0]) }
	if e.ground != blobshape.ByLength && restsOnUnconfirmed(v, existing, wins) {
		e.voters, e.ground = nil, blobshape.NoMajority
	}
	return e, ctx.Err()
}

// isLostOn reports whether this verification has found that the file of b on r fails its sums, and no intact copy.
func (v *verification) isLostOn(r Replica, b compare.BlobID) bool {
	e, _ := v.cfg.Damage.Get(r.Name(), blobPlace(b.OID, b.TID))
	return e.Fault.Outcome == heal.Lost && e.Met >= v.known.began
}

// hasFaultOn reports whether this verification has found that the file of b on r fails its sums.
func (v *verification) hasFaultOn(r Replica, b compare.BlobID) bool {
	e, listed := v.cfg.Damage.Get(r.Name(), blobPlace(b.OID, b.TID))
	return listed && e.Met >= v.known.began
}

// compareShapes sets the differences of the candidates, and marks those that are cut.
func (v *verification) compareShapes(ctx context.Context, candidates []candidate) error {
	for i := range candidates {
		longer := &candidates[i]
		for j := range i {
			shorter := &candidates[j]
			d, err := v.difference(ctx, shorter.copies[0], longer.copies[0])
			if err != nil {
				return err
			}
			if j == 0 {
				longer.difference = d
			}
			if d.Shape == blobshape.Extended && !longer.Damaged && !sumsDecide(ctx, *shorter, *longer) {
				shorter.Cut = true
			}
		}
	}
	return nil
}

// sumsDecide reports whether shorter satisfies sums, and longer is only on backends that never have any.
func sumsDecide(ctx context.Context, shorter, longer candidate) bool {
	coverage := func(c blobCopy) *sumkeeper.Coverage {
		if keeper := native.Of(c.replica.Storage()).Sums; keeper != nil {
			if coverage, err := keeper.Coverage(ctx); err == nil {
				return &coverage
			}
		}
		return nil
	}
	isSummed := func(c blobCopy) bool { return compare.SumsAllBlobs(coverage(c)) }
	keepsSums := func(c blobCopy) bool { return coverage(c) != nil }
	return !shorter.failsSums && slices.ContainsFunc(shorter.copies, isSummed) && !slices.ContainsFunc(longer.copies, keepsSums)
}

// difference describes other, whose contents are not those of known.
func (v *verification) difference(ctx context.Context, known, other blobCopy) (d blobshape.Difference, err error) {
	d = blobshape.Difference{Shape: blobshape.Flipped, Known: known.sum.Size, Size: other.sum.Size}
	if d.Known == d.Size {
		return d, nil
	}
	d.Shape, err = deadline.Call(ctx, v.blobPolicy(), func(ctx context.Context) (blobshape.Shape, error) {
		opener := func(c blobCopy) blobshape.Opener {
			return func() (io.ReadCloser, error) {
				blob, err := deadline.Step(ctx, c.open)
				if err != nil {
					return nil, err
				}
				return readers.WithCloser(deadline.Reader(ctx, blob), blob), nil
			}
		}
		return blobshape.Compare(opener(known), opener(other))
	})
	return d, err
}

// isCut reports whether c is a cut form of another copy.
func (e election) isCut(c blobCopy) bool {
	return slices.ContainsFunc(e.candidates, func(other candidate) bool { return other.Cut && c.matches(other.copies[0]) })
}

// winner names the copies that are right.
func (e election) winner() string {
	switch source := "backend " + e.voters[0].replica.Name(); e.ground {
	case blobshape.ByArchive:
		return source + " and backup " + e.archive
	case blobshape.ByLength:
		return source + ", and is a cut form of that copy"
	}
	return "the majority"
}

// stalemate explains why there is no winner, which copies exist, and how they differ.
func (e election) stalemate() string {
	reason := "no copy of the blob has a majority among the in-sync backends"
	switch e.ground {
	case blobshape.ArchiveTies:
		reason = "backup " + e.archive + " agrees with a minority of the backends"
	case blobshape.CutMajority:
		reason = "most copies of the blob are only the beginning of another"
	}
	if len(e.candidates) < 2 {
		return reason
	}
	var copies []string
	for i, c := range e.candidates {
		var holders []string
		for _, held := range c.copies {
			holders = append(holders, held.replica.Name())
		}
		if c.Archived {
			holders = append(holders, "backup "+e.archive)
		}
		text := c.difference.String()
		if i == 0 {
			text = fmt.Sprintf("has %d bytes", c.size())
		}
		if c.Damaged {
			text += ", and fails its checksum"
		}
		copies = append(copies, "the copy on "+strings.Join(holders, " and ")+" "+text)
	}
	return reason + ": " + strings.Join(copies, "; ")
}

// undecided returns the findings that replace found if there is no winner. No replica is wrong then.
func (e election) undecided(b compare.BlobID, found []Finding) []Finding {
	if len(e.candidates) < 2 {
		return withDetail(found, e.stalemate())
	}
	var differing []Finding
	for _, c := range e.candidates {
		for _, held := range c.copies {
			name := held.replica.Name()
			found = except(found, func(f Finding) bool { return f.Backend == name })
			differing = append(differing, Finding{Backend: name, Kind: RecordDiffers, OID: b.OID, TID: b.TID})
		}
	}
	return withDetail(append(withoutVerdict(found), differing...), e.stalemate())
}

// withoutVerdict returns a copy of found in which no replica is wrong.
func withoutVerdict(found []Finding) []Finding {
	found = slices.Clone(found)
	for i := range found {
		found[i].Wrong = false
	}
	return found
}

// sourceFirst moves a voter with a stamp to the front, if there is one.
func sourceFirst(voters []blobCopy) []blobCopy {
	if i := slices.IndexFunc(voters, func(c blobCopy) bool { return c.repairer != nil }); i > 0 {
		voters[0], voters[i] = voters[i], voters[0]
	}
	return voters
}

// independent returns one copy for each distinct file. Replicas that share a file, through a hard
// link or a common directory, also share its damage and have only one vote.
func independent(copies []blobCopy) (distinct []blobCopy) {
	for _, c := range copies {
		if c.stamp == "" || !slices.ContainsFunc(distinct, func(o blobCopy) bool { return o.stamp == c.stamp }) {
			distinct = append(distinct, c)
		}
	}
	return distinct
}
