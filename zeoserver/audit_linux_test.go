package zeoserver_test

import (
	"net"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestAuditNamesTheLocalUser(t *testing.T) {
	t.Parallel()
	path, name := filepath.Join(testutil.ShortDir(t), "zeo"), strconv.Itoa(os.Getuid())
	if u, err := user.LookupId(name); err == nil {
		name = u.Username
	}
	l, err := net.Listen("unix", path)
	noError(t, err)
	s := serveOn(t, zeoserver.Config{}, l, func() (net.Conn, error) { return net.Dial("unix", path) })
	s.connect(t).must("pack", zeowire.Float(1), zeowire.Bool(false))
	s.logged(t, "outcome=succeeded")
	line := regexp.QuoteMeta("action=pack from=socket user="+name) + " storage=1 .*"
	s.audited(t, line, line)
}
