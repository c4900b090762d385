package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
)

func TestAdminAddressFromTheEnvironment(t *testing.T) {
	t.Setenv(adminEnvVar, serveAdmin(t, map[string]*raidstorage.Mirror{"main": newMirror(t, 1).mirror}))
	if status, out, err := runCommand(t, "status"); status != exitClean || !strings.Contains(out, "mirror main") {
		t.Errorf("status %d\n%s%s", status, out, err)
	}
	if status, out, _ := runCommand(t, "status", "-admin", t.TempDir()+"/nobody"); status != exitUnknown {
		t.Errorf("with another address: status %d\n%s", status, out)
	}
	t.Setenv(adminEnvVar, adminDisabled)
	if status, _, err := runCommand(t, "disable", "a"); status != exitUnknown || !strings.Contains(err, "-admin") {
		t.Errorf("without a control: status %d\n%s", status, err)
	}
}

// Commands send the token if the configuration has one. Read-only commands do not need it.
func TestCommandsSendTheToken(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path, token, other := filepath.Join(dir, "zeo.conf"), filepath.Join(dir, "token"), filepath.Join(dir, "other")
	text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage 1>\n<mappingstorage a/>\n<mappingstorage b/>\n</raidstorage>\n" +
		"<admin>\naddress 127.0.0.1:8180\ntoken-file " + token + "\n</admin>\n"
	for file, text := range map[string]string{path: text, token: "0123456789abcdef\n", other: "fedcba9876543210\n"} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	s, _ := startServer(t, "serve", "-config", path, "-admin", "127.0.0.1:0")
	for _, c := range []struct {
		verb string
		want int
		says string
	}{
		{"status", exitClean, "optimal"},
		{"disable b", exitFindings, "-token-file FILE"},
		{"disable b -token-file " + other, exitFindings, "invalid admin token"},
		{"disable b -token-file " + dir + "/none", exitUnknown, "to create a token, run"},
		{"disable b -token-file " + token, exitClean, "b is disabled"},
	} {
		status, out, errs := runContext(t.Context(), append(strings.Fields(c.verb), "-admin", s.admin)...)
		if status != c.want || !strings.Contains(out+errs, c.says) {
			t.Errorf("%s: exit status %d, want %d and %q:\n%s%s", c.verb, status, c.want, c.says, out, errs)
		}
	}
}

func TestServeNeedsTheTokenThatItsFileNames(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, "zeo.conf")
	text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<mappingstorage 1/>\n<admin>\naddress 127.0.0.1:8180\ntoken-file " + dir + "/token\n</admin>\n"
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	status, _, errs := runCommand(t, "serve", "-config", path, "-admin", "127.0.0.1:0")
	if status != exitFindings || !strings.Contains(errs, "token-file: open "+dir+"/token: no such file") || !strings.Contains(errs, "to create a token, run") {
		t.Errorf("exit status %d: %s", status, errs)
	}
}
