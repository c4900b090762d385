//go:build long

package s3

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestWebIdentityUsesTheProxy(t *testing.T) {
	if os.Getenv("S3_TEST_CHILD") == "" { // a process reads HTTPS_PROXY only once
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), "S3_TEST_CHILD=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		return
	}
	token := filepath.Join(t.TempDir(), "token")
	role, requests := proxiedRole(t, token)
	if _, err := role.RetrieveWithCredContext(nil); err == nil || errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), token) {
		t.Errorf("got %v, want an error that names the missing token file and is not a missing object", err)
	}
	if err := os.WriteFile(token, []byte("token"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := role.RetrieveWithCredContext(nil); len(requests) != 1 || <-requests != "CONNECT service.invalid:443" {
		t.Errorf("the request did not go to the proxy: %v", err)
	}
}
