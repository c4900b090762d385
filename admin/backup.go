package admin

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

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
	Lag time.Duration `json:"lag_ns"`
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

func backupMetrics() []metric[Backup] {
	def := func(kind prometheus.ValueType, name, help string, value func(Backup) (float64, bool)) metric[Backup] {
		return metric[Backup]{prometheus.NewDesc("zeoraid_backup_"+name, help, []string{"mirror", "backup"}, nil), kind, value}
	}
	const gauge = prometheus.GaugeValue
	return []metric[Backup]{
		def(gauge, "failing", "1 while the archiver cannot open, write or read.", func(b Backup) (float64, bool) {
			return boolValue(b.State == BackupFailing), true
		}),
		def(gauge, "lag_seconds", "Time for which the oldest commit that is not archived has been waiting; 0 if there is none.", func(b Backup) (float64, bool) {
			return b.Lag.Seconds(), true
		}),
		def(gauge, "restorable_from_timestamp_seconds", "Unix time of the first transaction in the restorable range; absent if there is none.", func(b Backup) (float64, bool) {
			return unixSeconds(b.RestorableFrom.time()), b.RestorableFrom != 0
		}),
		def(gauge, "restorable_through_timestamp_seconds", "Unix time of the last transaction in the restorable range; absent if there is none.", func(b Backup) (float64, bool) {
			return unixSeconds(b.RestorableThrough.time()), b.RestorableThrough != 0
		}),
		def(gauge, "verified_timestamp_seconds", "Unix time of the last verified restore; absent if there was none.", func(b Backup) (float64, bool) {
			return unixSeconds(b.Verified), !b.Verified.IsZero()
		}),
		def(prometheus.CounterValue, "uploaded_bytes_total", "Bytes written to the archive.", func(b Backup) (float64, bool) {
			return float64(b.UploadedBytes), true
		}),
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
		v.Behind = present.Duration(b.Lag)
	}
	if b.RestorableThrough != 0 {
		v.From, v.Through = b.RestorableFrom.time(), b.RestorableThrough.time()
	}
	return v
}

func (t TID) time() time.Time { return storage.TID(t).Time() }
