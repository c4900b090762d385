package raidstorage

import (
	"slices"

	"github.com/zeoraid/raidstorage/internal/disk/rescue"
)

// A deleted file exists only while it is open. It is saved unless another backend has its transactions
// (rule O8). If all files are deleted, the last one to serve is therefore saved. In a cluster, the
// backend's host does that; see placement.Request.Redundant.
//
// A host that stops or takes over may save a file that other hosts still have. The copy goes into the file's
// directory or its nearest remaining parent, or into the state directory if only that has space.

// outOfSync reports whether the record shows that the mirror does not depend on b.
func (b *backend) outOfSync() bool {
	record := b.m.membership()
	return record.Epoch != 0 && !record.Backends.IsInSync(b.cfg.Name)
}

// redundant reports whether the running mirror can do without the data of b.
func (b *backend) redundant() bool {
	return b.outOfSync() || slices.ContainsFunc(b.m.snapshots(), func(o snapshot) bool { return o.backend != b && o.serving() })
}

// saveIfLast saves the deleted file of s, which is about to be closed, unless it is redundant. The
// sessions in closing served until now, and are closed at the same time.
func (s *session) saveIfLast(closing []*session) {
	if !s.file.Deleted() || s.b.outOfSync() || len(closing) == 0 && s.b.redundant() {
		return
	}
	if !slices.ContainsFunc(closing, func(o *session) bool { return !o.file.Deleted() }) {
		s.file.SaveOnClose()
	}
}

// reportRescue shows in the status that the deleted file of b exists only in this process.
func (b *backend) reportRescue(err error) {
	const kind = "recovery-leftover"
	if err == nil {
		b.m.ClearWarning(kind, b.cfg.Name)
		return
	}
	b.m.SetWarning(Warning{Kind: kind, Backend: b.cfg.Name, Message: "the deleted data file of backend " + b.cfg.Name + " is not saved: " + err.Error() + "; " + rescue.Advice})
}
