package admin

import (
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

// packTask describes the phase of a pack.
func packTask(m Mirror) taskView {
	p := m.Pack
	w := taskView{Title: "Packing", Since: p.Started, Part: -1}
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
	if p.Left > 0 {
		w.Left = formatDuration(p.Left)
	}
	if len(p.Failed) > 0 {
		w.Text += "; failed on " + plain(joinNames(p.Failed))
	}
	return w
}

// verifyTask describes the progress of a verification. The fraction of the first step is estimated
// from the transactions' times, if first is known. The second step compares objects, whose number
// is unknown.
func verifyTask(title string, v Verify, first TID, since time.Time) taskView {
	w := taskView{Title: title, Since: since, Part: -1}
	if v.Phase == string(raidstorage.VerifyObjects) {
		w.Text = fmt.Sprintf("step 2 of 2: %s compared", plural(v.Objects, "object", "objects"))
	} else {
		w.Text = fmt.Sprintf("step 1 of 2: %s compared", plural(v.Transactions, "transaction", "transactions"))
		if first != 0 && v.Through > first && v.TID >= first {
			w.Part = float64(v.TID-first) / float64(v.Through-first)
		}
	}
	if v.Findings > 0 {
		w.Text += ", " + plural(v.Findings, "difference", "differences")
	}
	return w
}

// verifications returns the running verifications of m that the admin API has started.
func (s *Server) verifications(m Mirror) (all []taskView) {
	for _, j := range s.allJobs() {
		if j.key.op != OpVerify || j.key.mirror != m.Name {
			continue
		}
		w := taskView{Title: "Verifying", Text: "starting", Part: -1, Since: j.started}
		if latest, first := j.verifyProgress(); latest != nil {
			w = verifyTask(w.Title, *latest, first, j.started)
		}
		all = append(all, w)
	}
	return all
}
