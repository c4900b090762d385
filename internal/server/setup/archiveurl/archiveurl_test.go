package archiveurl

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestDirectoryLocations(t *testing.T) {
	t.Parallel()
	relative, _ := filepath.Abs("backup")
	for location, want := range map[string]string{
		"backup":                      relative,
		"/srv/backup/":                "/srv/backup",
		"/srv/a://b":                  "/srv/a:/b",
		"file:///srv/my%20backup":     "/srv/my backup",
		"FILE://localhost/srv/backup": "/srv/backup",
	} {
		if got, err := Dir(location); got != want || err != nil {
			t.Errorf("Dir(%q) = %q, %v; want %q", location, got, err, want)
		}
		if _, err := Open(location, Options{}); err != nil {
			t.Errorf("Open(%q): %v", location, err)
		}
	}
}

func TestMalformedLocationsAreRejected(t *testing.T) {
	t.Parallel()
	for _, location := range []string{"", "file://", "file://backup/x", "file:backup", "file:///x?y", "s3:/bucket", "ftp://me:secret@127.0.0.1/x", "file://me:secret@/x"} {
		if _, err := Open(location, Options{}); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("Open(%q) returned %v; want an error without the password", location, err)
		}
	}
}
