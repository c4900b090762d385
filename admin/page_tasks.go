package admin

import (
	"cmp"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// recoveryTask describes the progress of a resync.
func recoveryTask(r Recovery) taskView {
	w := taskView{Title: "Resyncing", Since: r.Started, Percent: -1}
	switch raidstorage.RecoveryPhase(r.Phase) {
	case raidstorage.PhaseCompare:
		w.Text = "comparing with the other backends"
	case raidstorage.PhaseJoin:
		w.Text = "caught up, joining the in-sync set"
	case raidstorage.PhaseAlign:
		w.Text = "packing to match the other backends"
	default:
		w.Percent, w.Text = present.Resync(r.Transactions, r.TransactionsToDo, r.Bytes, r.BytesToDo)
		w.Left = time.Duration(r.Left)
	}
	return w
}

// newTask returns a task with the estimates done and left, which are 0 if unknown.
func newTask(title string, since time.Time, done float64, left storage.Duration) taskView {
	return taskView{Title: title, Since: since, Percent: int(cmp.Or(100*done, -1)), Left: time.Duration(left)}
}

// packTask describes the phase of a pack.
func packTask(m Mirror) taskView {
	p := m.Pack
	w := newTask("Packing", p.Started, p.Done, p.Left)
	switch raidstorage.PackPhase(p.Phase) {
	case raidstorage.PackWaiting:
		w.Text = "starting"
		if p.Reason != "" {
			w.Text = "waiting for " + plain(p.Reason)
		}
	case raidstorage.PackFinding:
		w.Text = "finding unreferenced objects"
		if p.Reason != "" {
			w.Text = "searching for " + plain(p.Reason)
		}
	case raidstorage.PackPreparing:
		w.Text = "writing the packed files"
	case raidstorage.PackPacking:
		w.Text = fmt.Sprintf("%d of %d backends packed", len(p.Packed), len(m.Membership.InSync))
	case raidstorage.PackComparing:
		w.Text = fmt.Sprintf("comparing the packed backends: %s so far", plural(p.Compared, "object", "objects"))
	}
	if len(p.Failed) > 0 {
		w.Text += "; failed on " + plain(present.Join(p.Failed))
	}
	return w
}

// verifyTask describes the progress of a verification.
func verifyTask(title string, v Verify, since time.Time) taskView {
	w := newTask(title, since, v.Done, v.Left)
	switch raidstorage.VerifyPhase(v.Phase) {
	case raidstorage.VerifyLog:
		w.Text = fmt.Sprintf("step 1 of 2: %s compared", plural(v.Transactions, "transaction", "transactions"))
	case raidstorage.VerifyObjects:
		w.Text = fmt.Sprintf("step 2 of 2: %s compared", plural(v.Objects, "object", "objects"))
	default:
		w.Text = "starting"
	}
	if v.Findings > 0 {
		w.Text += ", " + plural(v.Findings, "difference", "differences")
	}
	return w
}

// verifyTasks returns the running verification of m that the admin API has started, if there is one.
func verifyTasks(m Mirror) []taskView {
	if m.Verify == nil {
		return nil
	}
	return []taskView{verifyTask("Verifying", m.Verify.Verify, m.Verify.Started)}
}

// usageTasks returns the running usage scan of m, if there is one.
func usageTasks(m Mirror) []taskView {
	if m.Usage == nil {
		return nil
	}
	w := newTask("Scanning", m.Usage.Started, m.Usage.Done, m.Usage.Left)
	w.Text = m.Usage.String()
	return []taskView{w}
}
