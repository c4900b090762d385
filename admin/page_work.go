package admin

import (
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// recoveryWork tells how far a recovery is. Bytes tell more than transactions, which are of all
// sizes; storages that do not know sizes count as 0 bytes.
func recoveryWork(r Recovery) workView {
	w := workView{Title: "Resyncing", Since: r.Started, Part: -1}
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
	w.Text = fmt.Sprintf("%s copied", counted(r.Transactions, "transaction", "transactions"))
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
		w.Left = lasting(r.Left)
	}
	return w
}

// packWork tells at which step a pack is. How long one takes only the storages know.
func packWork(m Mirror) workView {
	p := m.Pack
	w := workView{Title: "Packing", Since: p.Started, Part: -1}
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
		w.Text = fmt.Sprintf("comparing the packed backends: %s so far", counted(p.Compared, "object", "objects"))
	}
	if len(p.Failed) > 0 {
		w.Text += "; failed on " + plain(named(p.Failed))
	}
	return w
}

// verifyWork tells how far a verification is. It first compares the transactions, whose time
// tells how many are left if the first one's is known, then the objects, which nobody has
// counted.
func verifyWork(title string, v Verify, first TID, since time.Time) workView {
	w := workView{Title: title, Since: since, Part: -1}
	if v.Phase == string(raidstorage.VerifyObjects) {
		w.Text = fmt.Sprintf("step 2 of 2: %s compared", counted(v.Objects, "object", "objects"))
	} else {
		w.Text = fmt.Sprintf("step 1 of 2: %s compared", counted(v.Transactions, "transaction", "transactions"))
		if first != 0 && v.Through > first && v.TID >= first {
			w.Part = float64(v.TID-first) / float64(v.Through-first)
		}
	}
	if v.Findings > 0 {
		w.Text += ", " + counted(v.Findings, "difference", "differences")
	}
	return w
}

// verifications returns those that somebody has asked for and that are under way.
func (s *Server) verifications(m Mirror) (all []workView) {
	for _, j := range s.allJobs() {
		if j.key.op != OpVerify || j.key.mirror != m.Name {
			continue
		}
		w := workView{Title: "Verifying", Text: "starting", Part: -1, Since: j.started}
		if latest, first := j.verifying(); latest != nil {
			w = verifyWork(w.Title, *latest, first, j.started)
		}
		all = append(all, w)
	}
	return all
}
