//go:build interop

package interop_test

import (
	"context"
	"regexp"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestZODBAcceptsTheSectionThatCertificatePrints(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cmd := command(ctx, "sh", "-ec", `"$0" init -hosts a=127.0.0.1,b=127.0.0.2,c=127.0.0.3 db; "$0" certificate app`, build(ctx, t))
	cmd.Dir = t.TempDir()
	out, err := cmd.CombinedOutput()
	printed := regexp.MustCompile(`(?s)its <(\w+)> section.*(<ssl>\n.*</ssl>)`).FindStringSubmatch(string(out))
	if err != nil || printed == nil {
		t.Fatalf("%v: %s", err, out)
	}
	text := "%import ZEO\n<" + printed[1] + ">\nserver 127.0.0.1:8100\n" + printed[2] + "\n</" + printed[1] + ">\n"
	const parse = "import io, sys, ZConfig, ZODB.config; ZConfig.loadConfigFile(ZODB.config.getStorageSchema(), io.StringIO(sys.argv[1]))"
	if out, err := command(ctx, testutil.Python(t), "-c", parse, text).CombinedOutput(); err != nil {
		t.Errorf("%v: %s\n%s", err, out, text)
	}
}
