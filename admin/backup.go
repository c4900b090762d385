package admin

import (
	"time"

	"github.com/zeoraid/raidstorage/internal/services/promstatus"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// Values of [Backup.State].
const (
	BackupStarting  = "starting"  // the archive is being opened, or its first base is not complete
	BackupArchiving = "archiving" // commits are being archived
	BackupFailing   = "failing"   // the last attempt failed, and is retried
)

// Backup is the status of one continuous backup of a mirror.
type Backup struct {
	Name   string `json:"name"`
	URL    string `json:"url"` // without credentials
	State  string `json:"state"`
	Reason string `json:"reason,omitempty"` // why it is failing or has a warning
	Hint   string `json:"hint,omitempty"`   // advice for the operator
	// Warnings holds the kinds of the mirror's warnings that concern this backup.
	Warnings []string `json:"warnings,omitempty"`
	// Lag is how long the oldest commit that is not archived has been waiting, or 0 if there is none.
	Lag storage.Duration `json:"lag_ns"`
	// RestorableFrom and RestorableThrough delimit the newest unbroken range of transactions that can
	// be restored. Both are 0 if there is none, or if it is not known yet.
	RestorableFrom    TID `json:"restorable_from"`
	RestorableThrough TID `json:"restorable_through"`
	// Verified is when a restore of the archive was last verified.
	Verified time.Time `json:"verified,omitzero"`
	// ConsistentPoint is the time of the last commit in the newest consistent point that the backups of all
	// mirrors reach. It is zero with a single mirror, or if there has been none since the server started.
	ConsistentPoint time.Time `json:"consistent_point,omitzero"`
	// UploadedBytes counts what was written to the archive since the archiver started.
	UploadedBytes int64 `json:"uploaded_bytes"`
}

func (s *Server) backups(mirror string) []Backup {
	if s.cfg.Backups == nil {
		return nil
	}
	return s.cfg.Backups(mirror)
}

// measured returns what the metrics show of b.
func (b Backup) measured() promstatus.Backup {
	return promstatus.Backup{
		Name: b.Name, Failing: b.State == BackupFailing, Lag: b.Lag, Verified: b.Verified, UploadedBytes: b.UploadedBytes,
		RestorableFrom: storage.TID(b.RestorableFrom), RestorableThrough: storage.TID(b.RestorableThrough),
	}
}

// backupView is the card of a backup on the status page.
type backupView struct {
	Backup
	Tone          present.Tone
	Behind        string
	Why, Next     string
	From, Through time.Time // zero if nothing is restorable
}

func backupViewOf(b Backup) backupView {
	v := backupView{
		Backup: b,
		Tone:   present.BackupTone(b.State, b.Warnings),
		Behind: "none",
		Why:    capitalize(plain(b.Reason)),
		Next:   capitalize(plain(b.Hint)),
	}
	if b.Lag > 0 {
		v.Behind = present.Duration(time.Duration(b.Lag))
	}
	if b.RestorableThrough != 0 {
		v.From, v.Through = b.RestorableFrom.time(), b.RestorableThrough.time()
	}
	return v
}

func (t TID) time() time.Time { return storage.TID(t).Time() }
