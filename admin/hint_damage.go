package admin

import (
	"errors"
	"slices"
	"syscall"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// recoveryHint advises on err, which has ended the recovery of target.
func recoveryHint(target string, err error) string {
	if d, ok := errors.AsType[*raidstorage.DifferenceError](err); ok && d.Serial > d.Others {
		return "this backend has data that the others lack, so keep its files; to preview a restore from it, run: " + cmdline.Build("restore", "-from", target)
	}
	andSource := ", and that of the backend from which it is resynced" // unless err blames one
	if failed, ok := errors.AsType[*raidstorage.BackendError](err); ok {
		damaged := errtype.Is[*raidstorage.CorruptError](failed) || errors.Is(failed, syscall.EIO)
		switch {
		case damaged && failed.Backend == target:
			return replaceHint(target)
		case damaged:
			return "the source " + failed.Backend + " is damaged: " + salvageHint
		}
		target, andSource = failed.Backend, ""
	}
	if corrupt, ok := errors.AsType[*raidstorage.CorruptError](err); ok {
		return corrupt.Storage + " is damaged; if no other backend is in sync, " + salvageHint
	}
	return "check that the server or disk of " + target + " is available" + andSource + ", then retry"
}

const salvageHint = `stop the server, copy the readable data with "zeoraid fs recover", and give that copy to "zeoraid restore" with -from; ` +
	`a restore of the backup alone loses the commits that it lacks`

// replaceHint advises on a backend whose log cannot be read, and therefore cannot be rolled back.
func replaceHint(backend string) string {
	return "do not salvage a file that the mirror can resync: check the disk of " + backend + ", move its data file and index elsewhere and keep them, then run: " +
		cmdline.OnBackend("recover", backend, "-wait")
}

// unreadableHint advises on the first backend that the verification could not read, or returns "".
func (r *Report) unreadableHint() string {
	i := slices.IndexFunc(r.Listed, func(f Finding) bool { return f.Kind == string(raidstorage.FindingUnreadable) && f.Wrong })
	switch {
	case i >= 0 && slices.Contains(r.Degraded, r.Listed[i].Backend):
		return replaceHint(r.Listed[i].Backend)
	case i >= 0 && len(r.Backends) == 1:
		return "recover another backend; if that fails, " + salvageHint
	}
	return ""
}

// damageHint keeps an operator who replaces a disk from discarding the only intact copy of some data.
func (q *request) damageHint() string {
	if q.op != OpDisable && q.op != OpRecover {
		return ""
	}
	for _, w := range q.mirror.Status().Warnings {
		switch w.Kind {
		case raidstorage.WarningDamage:
			return "the mirror has reported damage; keep the old files of " + q.backend +
				`, which may be the only intact copy, until "zeoraid verify -blobs -repair" succeeds`
		case raidstorage.WarningBlobsMissing:
			return "blobs are missing; keep the old files of " + q.backend +
				`, which may include them, until "zeoraid verify -blobs -repair" succeeds`
		}
	}
	return ""
}
