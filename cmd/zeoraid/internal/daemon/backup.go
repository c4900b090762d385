package daemon

import "github.com/zeoraid/raidstorage/admin"

// backups implements [admin.Config.Backups].
func (s *service) backups(mirror string) (all []admin.Backup) {
	for _, st := range s.opened.Backups(mirror) {
		b := admin.Backup{Name: st.Name, URL: st.URL, State: admin.BackupArchiving, Reason: st.LastError, Hint: st.Hint, Lag: st.Lag,
			RestorableFrom: admin.TID(st.Restorable.From), RestorableThrough: admin.TID(st.Restorable.Through),
			Verified: st.Verified, UploadedBytes: st.UploadedBytes}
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
