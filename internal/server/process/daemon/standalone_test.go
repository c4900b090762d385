package daemon

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
)

// Two sites on one machine have the same default admin address. The second one still serves its
// database.
func TestServeContinuesIfTheDefaultAdminAddressIsInUse(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	cfg, err := config.Default(t.TempDir(), "127.0.0.1:0", taken.Addr().String(), "")
	if err != nil {
		t.Fatal(err)
	}
	cfg.Admin.Optional = true
	var log bytes.Buffer // read after the server has exited
	r, w := io.Pipe()
	ctx, end := context.WithCancel(t.Context())
	defer end()
	ended := make(chan error, 1)
	go func() {
		err := Run(ctx, Options{Started: cfg, Stdout: w, Stderr: &log})
		w.Close()
		ended <- err
	}()
	line, _ := bufio.NewReader(r).ReadString('\n')
	end()
	if err := <-ended; err != nil || !strings.HasPrefix(line, "zeoraid: ready: zeo ") || strings.Contains(line, "control") {
		t.Errorf("%q, %v", line, err)
	}
	if !strings.Contains(log.String(), "address already in use") || !strings.Contains(log.String(), "<admin>") {
		t.Errorf("the log does not explain why the admin API is unavailable:\n%s", &log)
	}
}
