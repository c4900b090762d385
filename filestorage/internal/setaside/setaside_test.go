package setaside_test

import (
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const earlierRepairs = 2000

func create(t *testing.T, path string) {
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
}

func afterManyRepairs(t *testing.T) (s *setaside.Store, dataFile string) {
	dataFile = filepath.Join(testutil.MemoryDir(t), "Data.fs")
	for i := range earlierRepairs {
		create(t, dataFile+".damaged"+strconv.Itoa(i))
	}
	return setaside.New(dataFile, "", false), dataFile
}

// Looking at a file allocates, so the allocations show how many were looked at.
func TestARepairDoesNotLookAtAllEarlierFiles(t *testing.T) {
	s, dataFile := afterManyRepairs(t)
	allocations := testing.AllocsPerRun(100, func() {
		create(t, dataFile+".journal")
		if err := s.Admit(1); err != nil {
			t.Fatal(err)
		}
		if _, err := s.KeepFile(dataFile + ".journal"); err != nil {
			t.Fatal(err)
		}
	})
	if allocations > earlierRepairs/2 {
		t.Errorf("%v allocations for each repair", allocations)
	}
}

func TestTheLimitHoldsAmongManyFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := afterManyRepairs(t)
		if err := s.Admit(setaside.Limit); err != nil {
			t.Fatal(err)
		}
		if s.Admit(1) == nil {
			t.Error("the limit was exceeded")
		}
		time.Sleep(time.Minute + time.Second)
		if err := s.Admit(1); err != nil {
			t.Errorf("although no file has those bytes: %v", err)
		}
	})
}
