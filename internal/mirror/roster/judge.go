package roster

import (
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// The mirror removes transactions from a backend only on a verdict of Judge. The storage keeps them in a file
// next to its own (see [storage.Truncater]); one that cannot do so is never changed. Without an operator,
// the mirror removes only what no client can miss:
//
//	InFlight      commits that were unacknowledged when the backend left (rule V12)
//	Covering      an empty transaction that the backend has appended too early (rule V2)
//	PackedAway    the whole log of a known replica, if a pack has replaced all of it
//	Converted     the whole log, if the database has since been converted to Python 3 (rule V13)
//	Unrepairable  the whole log, if it is damaged and a source has all that is intact in it
//
// An operator discards a log by a rollback, or by a forced start from another backend, which overrules it. The
// backend then follows the others at any cost (rule V13):
//
//	Discarded      the transactions that only it holds
//	Overpacked     the whole log, if a pack has removed revisions that it needs
//	ObjectsDiffer  the whole log, if an alignment has found that it holds other objects
//	Flawed         the whole log, if a pointer or the marker of its Python version is wrong
//	Rewritten      the whole log, if it differs after a rewrite by another program (rule S15)
//	Unrepairable   the whole log, without the proof; only a rollback allows that
//
// Only a forced start that has seen it removes the log of another database. Every other difference is refused. A restore
// is not judged here: the server cuts the chosen backend before it opens the mirror.

// Action is what a recovery must do with the log of its target.
type Action int

const (
	Continue Action = iota // keep the log, and append to it
	Cut                    // truncate it after Verdict.After
	SetAside               // save all of it, and copy everything again
	Refuse                 // leave it alone, and wait for an operator
	Ask                    // no verdict yet: answer Verdict.Question in the Findings, and call Judge again
)

// Reason is the ground of a verdict.
type Reason int

// The reasons to discard, as described above. Flawed and Rewritten are also reasons to refuse.
const (
	InFlight Reason = iota + 1
	Covering
	PackedAway
	Converted
	Unrepairable
	Discarded
	Overpacked
	ObjectsDiffer
	Flawed
	Rewritten

	// The other reasons to refuse.

	Diverged        // only this backend holds its last transactions
	DamagedTail     // the same, because verification has found damage there
	RewrittenTail   // the same, and another program has rewritten its log
	CoveringAhead   // its covering transaction is later than the end of the mirror's log
	Foreign         // nothing shows that it holds this database
	CannotCut       // it has extra transactions, and its storage cannot truncate
	CannotRefill    // a pack has replaced all of its log, and its storage cannot truncate
	CannotUnpack    // it is overruled and was packed further, and its storage cannot truncate
	CannotConvert   // it has missed the conversion to Python 3, and its storage cannot truncate
	MarkedAsPython3 // unlike the mirror
	Unreadable      // damage hides whether its log came from this mirror
	MayBeOnlyCopy   // it is unrepairable, but may have the only intact copy of some data
)

// Verdict is the result of [Judge].
type Verdict struct {
	Action   Action
	Reason   Reason
	After    storage.TID // the last transaction that a Cut keeps
	Question Question

	// Overruled reports that a forced start has discarded the log; see Request.WasOverruled.
	Overruled bool
	// Rewound reports that the log is an older state, such as a restored backup. The recovery must record that
	// before it overwrites the state (rule O9). A refusal offers to start from it instead.
	Rewound bool
}

// Request is what a recovery was asked to do, and what its earlier attempts have learned.
type Request struct {
	Rollback bool // an operator discards what only the backend holds
	Full     bool // the whole log was compared

	WasOverruled  bool // an earlier verdict was Overruled; the log may have grown since
	ObjectsDiffer bool // the backend holds other objects than the sources, and copying cannot fix that
}

// MayResync reports whether an operator has discarded the log, and the storage can set it aside.
func (r Request) MayResync(truncates bool) bool { return truncates && (r.Rollback || r.WasOverruled) }

// Python is the set of Python versions with which some databases are marked.
type Python struct{ Two, Three bool }

// Findings is what a recovery has found out about its target and the in-sync backends, its sources.
type Findings struct {
	compare.Fork
	Truncates bool // the storage can remove transactions, and saves them
	Python    Python

	HasSources    bool
	SourcePython  Python
	MirrorEnd     storage.TID // the last acknowledged transaction
	MirrorHorizon storage.TID // the time of the mirror's last pack
	KnowsFirst    bool        // the mirror has recorded the first transaction of the database

	// Unrepairable is set if the backend has damage that cannot be repaired in place. Judge then decides only
	// about that. Continue means that the damage is gone, and the log must be judged like any other.
	Unrepairable bool
	Unreadable   bool        // that damage has prevented the comparison, so that Fork has only End
	Received     storage.TID // the last transaction that this process has given to the backend

	// These cost a read, some of them of the whole log. Judge asks for each only when it needs it.
	Flaw          Answer[*inventory.Flaw]     // the first wrong pointer or marker in the log, or nil
	Rewritten     Answer[bool]                // another program has rewritten the log
	Difference    Answer[*compare.Difference] // the first one between the whole logs up to Last, or nil
	SourceHasEnd  Answer[bool]                // a source has a transaction with the tid End
	HasHeld       Answer[bool]                // the log has the transaction Entry.Held
	BeginsEarlier Answer[bool]                // the log begins before the database's first transaction
	Covered       Answer[storage.TID]         // the predecessor of End if that is a covering transaction, or 0
	Inspection    Answer[Inspection]
}

// Inspection is the result of reading an unrepairable log and a source side by side.
type Inspection struct {
	StillDamaged  bool        // otherwise an operator has replaced the files, or the sector can be read again
	SourceHasAll  bool        // the source is sound, and has all that is intact in the log
	Before, First storage.TID // where that proof has failed
}

// Answer is a finding that may not have been gathered yet.
type Answer[T any] struct {
	Value T
	Known bool
}

// Known returns the answer v.
func Known[T any](v T) Answer[T] { return Answer[T]{v, true} }

// Question names the [Answer] that Judge needs.
type Question int

// The questions, named after the fields of [Findings].
const (
	AskFlaw Question = iota + 1
	AskRewritten
	AskDifference
	AskSourceHasEnd
	AskHasHeld
	AskBeginsEarlier
	AskCovered
	AskInspection
)

func ask(q Question) Verdict      { return Verdict{Action: Ask, Question: q} }
func refuse(why Reason) Verdict   { return Verdict{Action: Refuse, Reason: why} }
func setAside(why Reason) Verdict { return Verdict{Action: SetAside, Reason: why} }

// stops reports whether v ends a call of Judge, whatever the remaining checks would find.
func (v Verdict) stops() bool { return v.Action == Refuse || v.Action == Ask }

// trial holds the arguments of Judge.
type trial struct {
	e Entry
	f Findings
	r Request
}

// Judge decides what a recovery, or the comparison of a follower, does with the log of the backend e.
func Judge(e Entry, f Findings, r Request) Verdict {
	t := trial{e, f, r}
	if f.Unrepairable {
		return t.judgeUnrepairable()
	}
	whole := t.judgeFlaws()
	if whole.stops() {
		return whole
	}
	if !f.Rewritten.Known {
		return ask(AskRewritten)
	}
	if whole.Action == Continue {
		if whole = t.judgeRewrite(); whole.stops() {
			return whole
		}
	}
	if f.Last == 0 && f.Extra == 0 { // it has no transactions
		return Verdict{Rewound: t.needsWarning()}
	}
	tail := t.judgeTail(t.isOverruled())
	if tail.stops() {
		return tail
	}
	v := t.choose(whole, tail)
	v.Overruled, v.Rewound = t.isOverruled(), t.needsWarning()
	return v
}

// choose returns the least removal that leaves a prefix of the sources' log. whole and tail are the
// verdicts on the shared part of the log and on the rest.
func (t trial) choose(whole, tail Verdict) Verdict {
	f, r := t.f, t.r
	r.WasOverruled = r.WasOverruled || t.isOverruled()
	kept := f.Last
	if t.isOverruled() && f.Truncates && f.Shared < f.Last { // what the sources lack was discarded, not packed away
		kept, tail = f.Shared, Verdict{Action: Cut, Reason: Discarded, After: f.Shared}
	}
	// A pack has dropped revisions that the sources still have, or that a cut would make current.
	// A damaged backend holds the same transactions as the sources, and gets them back.
	packedBeyondFork := f.TargetHorizon > kept && !t.e.Damaged
	overpacked := f.TargetHorizon > f.SourceHorizon || packedBeyondFork
	switch mayResync := r.MayResync(f.Truncates); {
	case f.Shared == 0 && tail.Reason == Discarded:
		return setAside(Discarded)
	case f.Shared == 0:
		return setAside(PackedAway)
	case whole.Action == SetAside:
		return whole
	case mayResync && overpacked:
		return setAside(Overpacked)
	case mayResync && r.ObjectsDiffer:
		return setAside(ObjectsDiffer)
	}
	return tail
}

func (t trial) isOverruled() bool { return t.f.End <= t.e.Overruled }

// wasMeantByForce reports whether a forced start has overruled this very log, although nothing shows that it is a
// replica. For a backend that the start has seen, Overruled is the end of its log. The place of an unreachable one may
// hold another database by now. A follower has no landmark that could tell, but has been compared.
func (t trial) wasMeantByForce() bool {
	isFollower := t.e.Role.Actual == storage.RoleAsync && !t.e.New
	return t.f.End == t.e.Overruled || isFollower
}

// judgeTail decides about the transactions after the fork. It also refuses a log that needs more than a cut,
// if the storage cannot set it aside.
func (t trial) judgeTail(overruled bool) Verdict {
	e, f := t.e, t.f
	ours, open := t.isReplica()
	if open != 0 {
		return ask(open)
	}
	mayBeCovering := f.Truncates && f.Extra == 1
	if mayBeCovering && !f.Covered.Known {
		return ask(AskCovered)
	}
	isCovering := mayBeCovering && f.Covered.Value != 0 && f.Covered.Value == f.Shared
	cut := func(why Reason) Verdict { return Verdict{Action: Cut, Reason: why, After: f.Last} }
	keep := func(why Reason) Verdict { return Verdict{Action: Refuse, Reason: why, Rewound: t.isRewound()} }
	switch {
	case !ours && !(overruled && f.Truncates && t.wasMeantByForce()):
		return keep(Foreign)
	case !f.Truncates && f.Extra > 0:
		return keep(CannotCut)
	case !f.Truncates && f.Shared == 0:
		return keep(CannotRefill)
	case !f.Truncates && overruled && f.TargetHorizon > f.SourceHorizon:
		return keep(CannotUnpack)
	case f.Extra == 0:
		return Verdict{}
	case overruled || t.r.Rollback:
		return cut(Discarded)
	case t.wasInFlight():
		return cut(InFlight)
	case isCovering && f.End <= f.MirrorEnd:
		return cut(Covering)
	case isCovering:
		return keep(CoveringAhead)
	case e.Damaged && f.End <= e.Left: // all that it holds was on the others, too
		return keep(DamagedTail)
	case f.Rewritten.Value:
		return keep(RewrittenTail)
	}
	return keep(Diverged)
}

// isReplica reports whether the backend holds a copy of this database, even if a pack of the sources has left
// no transaction in common. The result is valid only if no question is open.
func (t trial) isReplica() (is bool, open Question) {
	f := t.f
	if f.Shared > 0 {
		return true, 0
	}
	if f.Rewritten.Value && f.Extra > 0 { // a compression changes every transaction
		if !f.SourceHasEnd.Known {
			return false, AskSourceHasEnd
		} else if f.SourceHasEnd.Value {
			return true, 0
		}
	}
	if t.e.Held != nil {
		if !f.HasHeld.Known {
			return false, AskHasHeld
		} else if f.HasHeld.Value {
			return true, 0
		}
	}
	// Nothing proves it for an old backup. An operator's word counts if the log lies
	// entirely in the part of this database's history that was packed away.
	if t.r.Rollback && f.KnowsFirst && f.End <= f.SourceHorizon {
		if !f.BeginsEarlier.Known {
			return false, AskBeginsEarlier
		}
		return !f.BeginsEarlier.Value, 0
	}
	return false, 0
}

// wasInFlight reports whether the extra transactions can all have been in flight when the backend left (rule
// V12). A packed transaction is never cut automatically: the revisions that it replaced are gone.
func (t trial) wasInFlight() bool {
	f, inFlight := t.f, t.e.Tail
	fitPipeline := f.Extra <= limits.PipelineDepth
	areInTail := f.First > inFlight.After && f.End <= inFlight.Through
	areUnpacked := f.TargetHorizon <= f.Last
	return f.Shared > 0 && fitPipeline && areInTail && areUnpacked
}

// judgeFlaws decides about a log that shares a prefix with the sources, and yet is not equal to it: a file also
// has a marker of its Python version, and pointers between its records. Only a full resync writes them again.
func (t trial) judgeFlaws() Verdict {
	f := t.f
	if f.HasSources && !f.SourcePython.Two && f.Python.Two && !f.Empty && !f.Truncates {
		return refuse(CannotConvert)
	}
	if f.Shared == 0 || !f.Truncates {
		return Verdict{}
	}
	var flaw Reason
	switch {
	case f.SourcePython == Python{Three: true} && f.Python.Two:
		return setAside(Converted)
	case f.SourcePython == Python{Two: true} && f.Python.Three:
		flaw = MarkedAsPython3
	case t.r.Full && !f.Flaw.Known:
		return ask(AskFlaw)
	case t.r.Full && f.Flaw.Value != nil:
		flaw = Flawed
	default:
		return Verdict{}
	}
	if t.r.Rollback || t.isOverruled() {
		return setAside(Flawed)
	}
	if tail := t.judgeTail(false); tail.stops() { // it says what a rollback would remove
		return tail
	}
	return refuse(flaw)
}

// judgeRewrite decides about the shared part of the log, if it or the mirror's log was rewritten. Equal ends
// then prove nothing (rule S15).
func (t trial) judgeRewrite() Verdict {
	f := t.f
	if f.Shared == 0 || !f.Rewritten.Value && !t.e.MissedRewrite {
		return Verdict{}
	}
	if tail := t.judgeTail(t.isOverruled()); tail.stops() { // it says what a rollback would remove
		return tail
	}
	switch mayResync := f.Truncates && (t.r.Rollback || t.isOverruled()); {
	case mayResync && f.TargetHorizon > f.SourceHorizon: // it is set aside in any case
		return Verdict{}
	case !f.Difference.Known:
		return ask(AskDifference)
	case f.Difference.Value == nil:
		return Verdict{}
	case mayResync:
		return setAside(Rewritten)
	}
	return refuse(Rewritten)
}

// judgeUnrepairable decides about a log that only a full resync can repair. The log must have come from this
// mirror (rule V2). Unless an operator has asked for a rollback, a source must also prove to have all that is intact in
// it. That reads the source in full while the backend can still repair it.
func (t trial) judgeUnrepairable() Verdict {
	e, f := t.e, t.f
	endsAsItLeft := e.Reached <= f.End && f.End <= max(e.Left, f.Received) && !e.New
	switch {
	case !f.Truncates:
		return Verdict{}
	case !f.Unreadable:
		if tail := t.judgeTail(false); tail.stops() {
			return tail
		}
	case !endsAsItLeft && !t.r.Rollback:
		return refuse(Unreadable)
	}
	switch found := f.Inspection.Value; {
	case t.r.Rollback:
	case !f.Inspection.Known:
		return Verdict{Action: Ask, Question: AskInspection, Rewound: !f.Unreadable && t.needsWarning()}
	case !found.SourceHasAll:
		return refuse(MayBeOnlyCopy)
	case !found.StillDamaged:
		return Verdict{}
	}
	return setAside(Unrepairable)
}

// needsWarning reports whether the recovery overwrites an older state that no operator has given up.
func (t trial) needsWarning() bool { return t.isRewound() && !t.r.Rollback && !t.e.New }

func (t trial) isRewound() bool {
	return IsRewound(t.f.End, t.f.TargetHorizon, t.f.MirrorHorizon, t.e.Reached)
}

// IsRewound reports whether a log that ends at end, and is packed up to horizon, is an older state of one that had
// reached a transaction. An empty log is a new disk. A pack outside the mirror, which is later than mirrorHorizon,
// may have dropped the last transactions as garbage.
func IsRewound(end, horizon, mirrorHorizon, reached storage.TID) bool {
	return end > 0 && end < reached && (horizon < end || horizon <= mirrorHorizon)
}
