package main

import (
	"bufio"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// writeKey writes a private key for root alone, with a certificate for everybody.
func writeKey(t *testing.T, key, certificate string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	text, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour)}
	signed, err := x509.CreateCertificate(rand.Reader, template, template, &private.PublicKey, private)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(
		os.WriteFile(key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: text}), 0o600),
		os.WriteFile(certificate, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: signed}), 0o644),
	); err != nil {
		t.Fatal(err)
	}
}

// What the user must read and is not handed over: a key that only root can read is told before
// anything is changed, with what to type. A read-only storage may stay root's.
func TestServeAsAUserWhoMustReadFilesOfRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can start a server as another user")
	}
	program, dir := executable(t), t.TempDir()
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil { // of all temporary directories of this test
		t.Fatal(err)
	}
	private, archive := filepath.Join(dir, "private"), filepath.Join(dir, "archive")
	if err := errors.Join(os.Mkdir(private, 0o700), os.Mkdir(archive, 0o755)); err != nil {
		t.Fatal(err)
	}
	key, certificate := filepath.Join(private, "key.pem"), filepath.Join(dir, "certificate.pem")
	writeKey(t, key, certificate)
	path := runnerFile(t, dir, "")
	old := fmt.Sprintf("<filestorage old>\npath %s/Data.fs\n</filestorage>\n", archive)
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	config := func(user, old, ssl string) {
		t.Helper()
		text := strings.Replace(string(text), "</zeo>\n", ssl+"</zeo>\n"+old, 1)
		if err := os.WriteFile(path, []byte(strings.Replace(text, "program runzeo\n", "program runzeo\n"+user, 1)), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	serves := func() {
		t.Helper()
		cmd, out, log := start(t, program, "serve", "-config", path, "-admin", "127.0.0.1:0")
		line, _ := bufio.NewReader(out).ReadString('\n') // what was wrong is in the log
		if !strings.HasPrefix(line, "zeoraid: ready") {
			cmd.Wait()
			t.Fatalf("%q, %v:\n%s", line, cmd.ProcessState, log)
		}
		if state := signaled(t, cmd, syscall.SIGTERM); state.ExitCode() != exitClean {
			t.Errorf("%v\n%s", state, log)
		}
	}
	config("", old, "") // as root
	serves()
	if err := os.Chmod(filepath.Join(archive, "Data.fs"), 0o644); err != nil {
		t.Fatal(err)
	}
	old = strings.Replace(old, "</", "read-only true\n</", 1)
	ssl := fmt.Sprintf("<ssl>\ncertificate %s\nkey %s\nauthenticate %[1]s\n</ssl>\n", certificate, key)
	config("user nobody\n", old, ssl)
	for _, want := range []string{"chmod o+x " + private, "chown -R nobody " + key} {
		cmd, _, log := start(t, program, "serve", "-config", path, "-admin", "none")
		cmd.Wait()
		_, command, _ := strings.Cut(strings.TrimSpace(log.String()), "hint: run: ")
		if cmd.ProcessState.ExitCode() != exitUnknown || command != want {
			t.Fatalf("%v, want exit status %d and %q:\n%s", cmd.ProcessState, exitUnknown, want, log)
		}
		if !rootOwns(filepath.Join(dir, "1", "Data.fs")) {
			t.Error("the database was handed over before")
		}
		if out, err := exec.CommandContext(t.Context(), "sh", "-c", command).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", command, err, out)
		}
	}
	serves()
	if rootOwns(filepath.Join(dir, "1", "Data.fs")) || !rootOwns(filepath.Join(archive, "Data.fs")) {
		t.Error("not the mirror's files alone were handed over")
	}
}
