package daemon

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// backups implements [admin.Config.Backups].
func (s *service) backups(mirror string) (all []admin.Backup) {
	for _, st := range s.opened.Backups(mirror) {
		b := admin.Backup{Name: st.Name, URL: st.URL, State: admin.BackupArchiving, Reason: st.LastError, Hint: st.Hint, Lag: st.Lag,
			RestorableFrom: admin.TID(st.Restorable.From), RestorableThrough: admin.TID(st.Restorable.Through),
			Verified: st.Verified, ConsistentPoint: s.consistentPoint(mirror), UploadedBytes: st.UploadedBytes}
		switch {
		case st.LastError != "":
			b.State = admin.BackupFailing
		case st.Restorable.Through == 0:
			b.State = admin.BackupStarting
		}
		for _, a := range st.Alerts {
			b.Warnings = append(b.Warnings, "backup-"+a.Kind)
			if b.Reason == "" {
				b.Reason, b.Hint = a.Text, a.Hint
			}
		}
		all = append(all, b)
	}
	return all
}

// consistentPoint returns [admin.Backup.ConsistentPoint].
func (s *service) consistentPoint(mirror string) time.Time {
	storages := s.opened.CurrentStorages()
	tracker := points.Of(storages[mirror])
	if tracker == nil {
		return time.Time{}
	}
	archived := make(points.Point)
	for name := range storages {
		for _, st := range s.opened.Backups(name) {
			archived[name] = max(archived[name], st.Restorable.Through)
		}
	}
	if tid := points.Latest(tracker.Last(archived)); tid != 0 {
		return tid.Time()
	}
	return time.Time{}
}

// restoreMark ends the digest of backups that have restore-if-missing.
const restoreMark = "+restore"

// backupDigests returns [cluster.Host.Backups]. It covers the settings in which a difference would
// go unnoticed after a failover. A wrong key or wrong credentials raise a warning by themselves.
func backupDigests(cfg *config.Config) (all map[string]string) {
	for _, s := range cfg.Storages {
		m, ok := s.Kind.(*config.Mirror)
		if !ok || len(m.Backups) == 0 {
			continue
		}
		var lines []string
		mark := ""
		for _, b := range m.Backups {
			lines = append(lines, fmt.Sprintf("%q %d %t", b.URL, b.Retention, b.NoExpire))
			if b.RestoreIfMissing {
				mark = restoreMark
			}
		}
		slices.Sort(lines)
		if all == nil {
			all = make(map[string]string)
		}
		sum := sha256.Sum256([]byte(strings.Join(lines, "\n")))
		all[s.Name] = fmt.Sprintf("%x%s", sum[:8], mark)
	}
	return all
}

// warnOfOtherBackups raises a warning while the hosts that may lead disagree about the backups of
// the named mirror. This includes a leader that has none, and so has ended the backups of another.
func warnOfOtherBackups(m *raidstorage.Mirror, name string, leader cluster.Host, hosts map[string]cluster.Host) {
	others := differingHosts(leader, hosts, func(h cluster.Host) string { return h.Backups[name] })
	text := "the <backup> sections of " + others + " are missing or differ from the leader's"
	if leader.Backups[name] == "" {
		text = "no backup is running: the leader lacks the <backup> sections of " + others
	}
	warnIf(m, others != "", raidstorage.Warning{Kind: warningBackupHosts, Message: text, Hint: hintSameFile})
}
