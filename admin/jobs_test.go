package admin_test

import (
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestStatusEstimatesTheTimeLeftOfJobs(t *testing.T) {
	t.Parallel()
	for op, leftOf := range map[admin.Op]func(admin.Mirror) time.Duration{
		admin.OpPack:   func(m admin.Mirror) time.Duration { return time.Duration(m.Pack.Left) },
		admin.OpVerify: func(m admin.Mirror) time.Duration { return time.Duration(m.Verify.Left) },
		admin.OpUsage:  func(m admin.Mirror) time.Duration { return time.Duration(m.Usage.Left) },
	} {
		t.Run(string(op), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t, nil)
				for oid := range raidstorage.OID(100) {
					storagetest.Commit(t, r.mirror, map[raidstorage.OID]string{oid: storagetest.Pickled(strings.Repeat("x", 4000))})
				}
				time.Sleep(time.Second)
				var job sync.WaitGroup
				job.Go(func() { r.must(op, admin.Request{BytesPerSecond: 4000, NoGC: op == admin.OpPack}) })
				time.Sleep(30 * time.Second)
				estimate, start := leftOf(r.server.Status().Mirrors[0]), time.Now()
				job.Wait()
				if took := time.Since(start); (estimate - took).Abs() > took/5 {
					t.Errorf("estimated %v left, but it took %v", estimate, took)
				}
				if m := r.server.Status().Mirrors[0]; m.Pack != nil || m.Verify != nil || m.Usage != nil {
					t.Errorf("the job is still listed: %+v", m)
				}
			})
		})
	}
}
