//go:build long || interop

package main

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
)

// awaitBackupStatus polls the only backup of a server until ok accepts it.
func awaitBackupStatus(t *testing.T, address string, ok func(admin.Backup) bool) (b admin.Backup) {
	t.Helper()
	for begun := time.Now(); ; <-time.After(20 * time.Millisecond) {
		_, out, errs := runCommand(t, "backup", "status", "-json", "-admin", address)
		if b = (admin.Backup{}); json.Unmarshal([]byte(out), &b) == nil && ok(b) {
			return b
		}
		if time.Since(begun) > time.Minute {
			t.Fatalf("backup status: %s%s", out, errs)
		}
	}
}
