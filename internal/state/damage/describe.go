package damage

import (
	"fmt"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/storage"
)

// Describe returns the message and the hint of the warning, which names one place. Both are empty if there is no damage.
func (l *List) Describe() (message, hint string) {
	first, count, overflow := l.summary()
	t := l.Transactions()
	switch {
	case first.Kind == Record || first.Kind == Contents:
		message, hint = "verification found a problem that was not repaired: "+first.Finding, l.differenceHint(first)
	case t.Any():
		return t.describe(), "run zeoraid verify -repair"
	case first.Kind != "":
		message, hint = DescribeFault(first.Fault), faultHint(first.Fault)
		if first.Backend != "" {
			message = "backend " + first.Backend + ": " + message
		}
	case count > 0 || overflow:
		return "damage was found in places that have not been checked again", "run zeoraid verify -blobs -repair"
	}
	switch {
	case overflow:
		message += fmt.Sprintf("; more than %d places are affected", count)
	case count > 1:
		message += fmt.Sprintf("; %d places are affected", count)
	}
	return message, hint
}

// summary returns the first entry and the number of places, apart from transactions.
func (l *List) summary() (first Entry, count int, overflow bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, g := range l.groups {
		if key.Kind == Transaction {
			continue
		}
		count, overflow = count+len(g.entries)+g.Count, overflow || g.Overflow
		for _, e := range g.entries {
			if first.Kind == "" || inOrder(e, first) < 0 {
				first = e
			}
		}
	}
	return first, count, overflow
}

func (t *Transactions) describe() string {
	if t.More {
		return fmt.Sprintf("more than %d transactions were found to be damaged", MaxTransactions)
	}
	tids := slices.DeleteFunc(t.TIDs(), func(tid storage.TID) bool { return len(t.On[tid]) == 0 })
	backends := "backend " + strings.Join(t.On[tids[0]], " and backend ")
	if len(tids) == 1 {
		return fmt.Sprintf("transaction %v is damaged on %s", tids[0], backends)
	}
	return fmt.Sprintf("%d transactions are damaged (first: %v on %s)", len(tids), tids[0], backends)
}

func (l *List) differenceHint(first Entry) string {
	switch {
	case first.Archive:
		return ArchiveChoice(first.OID, first.TID)
	case first.Kind == Contents:
		return backendChoice(first.Place)
	case l.hasAnywhere(Contents):
		return "run zeoraid verify -repair -blobs, or disable and recover the damaged backend"
	}
	return "run zeoraid verify -repair, or disable and recover the damaged backend"
}

func (l *List) hasAnywhere(kind Kind) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, g := range l.groups {
		if key.Kind == kind && !g.isEmpty() {
			return true
		}
	}
	return false
}

// DescribeFault returns one line that names the file and the outcome.
func DescribeFault(f heal.Fault) string {
	text := "checksum error in " + f.Path
	switch {
	case f.Path == "": // the backend is no file storage
		text = fmt.Sprintf("read error in the blob of object %v, transaction %v", f.OID, f.TID)
	case f.ReadError || f.Outcome == heal.Unreadable:
		text = "read error in " + f.Path
	}
	if !f.Blob && f.Length > 0 {
		text += fmt.Sprintf(" (%d bytes at offset %d)", f.Length, f.Offset)
	}
	switch {
	case f.Outcome == heal.Repaired:
		text += ": repaired"
		if f.Source != "" {
			text += " from " + f.Source
		}
		if f.Kept != "" {
			text += "; previous content saved in " + f.Kept
		}
		return text
	case f.Outcome == heal.Reported:
		return text + ": no repair was tried"
	case f.Outcome == heal.Unreadable:
		return text + ": " + f.Obstacle
	case f.Undecided:
		return text + ": the file " + f.Difference.String() + "; it may have been " + undecidedCause(f) +
			", so it was left as it is; readers get the previous contents" + heldBy(f)
	case f.Obstacle != "":
		return text + ": an intact copy was found, but not written: " + f.Obstacle
	case f.Outcome == heal.Postponed && f.Source != "":
		return text + ": " + f.Source + " has an intact copy, but it could not be written yet"
	case f.Outcome == heal.Postponed:
		return text + ": a copy that may be intact is unreachable"
	case f.Outcome == heal.Unrepairable:
		return text + ": it cannot be repaired in place, so the backend needs a full resync"
	}
	return text + ": no intact copy was found"
}

func undecidedCause(f heal.Fault) string {
	if f.Difference.Shape == blobshape.Extended {
		return "completed after its checksum was recorded"
	}
	return "replaced on purpose"
}

func heldBy(f heal.Fault) string {
	if f.Source == "" {
		return ""
	}
	return ", which " + f.Source + " has"
}

// FileRemedy returns the advice for a damaged auxiliary file that a repair cannot rewrite, or "" for any other path.
func FileRemedy(path string) string {
	if !strings.HasSuffix(path, statekinds.NotesSuffix) {
		return ""
	}
	return "check the disk, and delete " + path + " while the mirror runs, which loses nothing; then run zeoraid verify"
}

func faultHint(f heal.Fault) string {
	switch {
	case f.Auxiliary && FileRemedy(f.Path) != "":
		return FileRemedy(f.Path)
	case f.Outcome == heal.Reported:
		return "run zeoraid verify -blobs -repair"
	case f.Auxiliary:
		return "check the disk, and replace or remove the file; then run zeoraid verify -repair"
	case f.Outcome == heal.Unreadable && f.Blob:
		return "give the server access to the file, and run zeoraid verify -blobs -keep-all; or replace the file with another backend's by running zeoraid verify -blobs -repair"
	case f.Outcome == heal.Unreadable:
		return "that data has no checksums, so it cannot be repaired in place: disable the backend, move its files elsewhere and keep them, and recover it"
	case f.Undecided:
		return sumsChoice(f)
	case f.Obstacle != "":
		return "remove that obstacle, then run zeoraid verify -blobs -repair"
	case f.Blob && f.Outcome == heal.Lost:
		return "replace the file with an intact copy and run zeoraid verify -blobs -repair, or check its contents and run zeoraid verify -accept-damage -blobs"
	}
	return "recover the backends that are not in sync, and make sure that the backups can be read; then run zeoraid verify -blobs -repair"
}
