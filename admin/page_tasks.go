package admin

import (
	"cmp"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// recoveryTask describes the progress of a resync. It prefers bytes, because transactions vary in
// size. Storages that do not report sizes count as 0 bytes.
func recoveryTask(r Recovery) taskView {
	w := taskView{Title: "Resyncing", Since: r.Started, Part: -1}
	switch raidstorage.RecoveryPhase(r.Phase) {
	case raidstorage.PhaseCompare:
		w.Text = "comparing with the other backends"
		return w
	case raidstorage.PhaseJoin:
		w.Text = "caught up, joining the in-sync set"
		return w
	case raidstorage.PhaseAlign:
		w.Text = "packing to match the other backends"
		return w
	}
	w.Text = fmt.Sprintf("%s copied", plural(r.Transactions, "transaction", "transactions"))
	if r.Bytes > 0 {
		w.Text = plaintext.Size(r.Bytes) + " copied"
	}
	switch {
	case r.BytesToDo > 0:
		w.Part = float64(r.Bytes) / float64(r.Bytes+r.BytesToDo)
		w.Text = fmt.Sprintf("%s of %s copied", plaintext.Size(r.Bytes), plaintext.Size(r.Bytes+r.BytesToDo))
	case r.TransactionsToDo > 0:
		w.Part = float64(r.Transactions) / float64(r.Transactions+r.TransactionsToDo)
	}
	if r.Left > 0 && w.Part >= 0 {
		w.Left = formatDuration(r.Left)
	}
	return w
}

// newTask returns a task with the estimates done and left, which are 0 if unknown.
func newTask(title string, since time.Time, done float64, left time.Duration) taskView {
	w := taskView{Title: title, Since: since, Part: cmp.Or(done, -1)}
	if left > 0 {
		w.Left = formatDuration(max(left, time.Second))
	}
	return w
}

// packTask describes the phase of a pack.
func packTask(m Mirror) taskView {
	p := m.Pack
	w := newTask("Packing", p.Started, p.Done, p.Left)
	switch raidstorage.PackPhase(p.Phase) {
	case raidstorage.PackWaiting:
		w.Text = "waiting for " + plain(p.Reason)
		if p.Reason == "" {
			w.Text = "starting"
		}
	case raidstorage.PackFinding:
		w.Text = "finding unreferenced objects"
	case raidstorage.PackPreparing:
		w.Text = "writing the packed files"
	case raidstorage.PackPacking:
		w.Text = fmt.Sprintf("%d of %d backends packed", len(p.Packed), len(m.Membership.InSync))
	case raidstorage.PackComparing:
		w.Text = fmt.Sprintf("comparing the packed backends: %s so far", plural(p.Compared, "object", "objects"))
	}
	if len(p.Failed) > 0 {
		w.Text += "; failed on " + plain(joinNames(p.Failed))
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
