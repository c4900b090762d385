package running

import (
	"testing"
	"testing/synctest"
	"time"
)

// hungJob gives up on its archive or its program after a second.
type hungJob struct{}

func (hungJob) Close() error {
	<-time.After(time.Second)
	return nil
}

func TestWaitsForHungJobsDoNotAddUpAtAStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, began := &Opened{closers: []resource{{hungJob{}, "1"}, {hungJob{}, "1"}, {hungJob{}, "2"}}}, time.Now()
		if err := o.Close(); err != nil || time.Since(began) != time.Second {
			t.Errorf("closed after %v: %v", time.Since(began), err)
		}
	})
}
