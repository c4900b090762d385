//go:build interop

package s3_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/archive/archivetest"
	"github.com/zeoraid/raidstorage/archive/s3"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// server is a real S3 server on loopback, which keeps each bucket as a directory below dir.
type server struct {
	t            *testing.T
	name         string
	dir, address string
	cmd          *exec.Cmd
}

// forEachServer runs test with versitygw, which is strict, and with rclone, which is lax.
func forEachServer(t *testing.T, test func(*testing.T, *server)) {
	t.Parallel()
	for _, name := range []string{"versitygw", "rclone"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := &server{t: t, name: name, dir: t.TempDir()}
			s.write("bucket/unrelated")
			// The port stays free across a restart: it is on an address that no other test uses.
			l, err := net.Listen("tcp", fmt.Sprintf("127.83.%d.%d:0", rand.N(250)+1, rand.N(250)+1))
			if err != nil {
				t.Fatal(err)
			}
			s.address = l.Addr().String()
			l.Close()
			t.Cleanup(s.kill)
			s.start()
			test(t, s)
		})
	}
}

// installing keeps parallel tests from building a server twice.
var installing sync.Mutex

// program returns RAIDSTORAGE_VERSITYGW or RAIDSTORAGE_RCLONE, or else has .ci/s3 provide the server.
func program(t *testing.T, name string) string {
	if path := os.Getenv("RAIDSTORAGE_" + strings.ToUpper(name)); path != "" {
		return path
	}
	installing.Lock()
	defer installing.Unlock()
	cmd := exec.CommandContext(t.Context(), "../../.ci/s3", name)
	cmd.Stderr = t.Output()
	path, err := cmd.Output()
	if err != nil {
		t.Fatalf(".ci/s3 %s: %v", name, err)
	}
	return strings.TrimSpace(string(path))
}

func (s *server) start() {
	s.t.Helper()
	args := []string{"--quiet", "--port", s.address, "--access", accessKey, "--secret", secretKey, "posix", s.dir}
	if s.name == "rclone" {
		args = []string{"serve", "s3", "--config", os.DevNull, "--addr", s.address, "--auth-key", accessKey + "," + secretKey, s.dir}
	}
	s.cmd = exec.Command(program(s.t, s.name), args...)
	s.cmd.Env = []string{"HOME=" + s.t.TempDir()}
	s.cmd.Stderr = s.t.Output()
	if err := s.cmd.Start(); err != nil {
		s.t.Fatal(err)
	}
	eventually(s.t, s.name+" listens", func() bool {
		conn, err := net.Dial("tcp", s.address)
		return err == nil && conn.Close() == nil
	})
}

func (s *server) kill() {
	if s.cmd != nil && s.cmd.Process != nil {
		s.cmd.Process.Kill()
		s.cmd.Wait()
	}
}

// write creates an object behind the server's back, which is much faster than a request.
func (s *server) write(name string) {
	s.t.Helper()
	file := filepath.Join(s.dir, name)
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600)); err != nil {
		s.t.Fatal(err)
	}
}

func (s *server) config() s3.Config { return configFor("http://" + s.address) }

func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	testutil.Eventually(t, 2*time.Minute, 20*time.Millisecond, what, done)
}

func TestS3Servers(t *testing.T) {
	forEachServer(t, func(t *testing.T, s *server) {
		const objects = 1100 // more than one page
		for i := range objects {
			s.write(fmt.Sprintf("bucket/many/blobs/%x/%d", i%16, i))
		}
		t.Run("paged listing", func(t *testing.T) {
			cfg := s.config()
			cfg.Prefix = "many"
			keys, err := list(t.Context(), open(t, cfg), "blobs/")
			slices.Sort(keys)
			if listed, distinct := len(keys), len(slices.Compact(keys)); err != nil || listed != objects || distinct != objects {
				t.Errorf("listed %d objects, %d of them distinct, with error %v; want %d", listed, distinct, err, objects)
			}
		})
		stores := 0
		archivetest.Run(t, false, func(t *testing.T) archive.Store {
			cfg := s.config()
			stores++
			cfg.Prefix = fmt.Sprintf("my sites/%d", stores)
			return open(t, cfg)
		})
		t.Run("multipart", func(t *testing.T) { multipart(t, open(t, s.config())) })
		t.Run("wrong credentials", func(t *testing.T) {
			cfg := s.config()
			cfg.SecretAccessKey += "2"
			for op, err := range tryAll(t.Context(), open(t, cfg)) {
				expectFailure(t, op, err, "SignatureDoesNotMatch")
			}
		})
		t.Run("missing bucket", func(t *testing.T) {
			cfg := s.config()
			cfg.Bucket = "missing"
			for op, err := range tryAll(t.Context(), open(t, cfg)) {
				expectFailure(t, op, err, "bucket does not exist")
			}
		})
	})
}

func multipart(t *testing.T, s archive.Store) {
	data := make([]byte, 17<<20)
	rand.NewChaCha8([32]byte{}).Read(data)
	if err := s.Put(t.Context(), "short", bytes.NewReader(data), 18<<20); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("Put with a short body = %v", err)
	}
	if _, err := s.Get(t.Context(), "short"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Get after a failed upload = %v", err)
	}
	if err := s.Put(t.Context(), "large", struct{ io.Reader }{bytes.NewReader(data)}, int64(len(data))); err != nil {
		t.Fatal(err)
	}
	if got, err := get(t.Context(), s, "large"); err != nil || !bytes.Equal(got, data) {
		t.Errorf("read %d bytes that differ from those stored, with error %v", len(got), err)
	}
}
