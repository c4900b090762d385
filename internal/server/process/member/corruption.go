package member

// etcd compares the data of its members, and raises an alarm that stops all requests if they differ. It does
// not know which one is wrong. So the hosts then compare their checksums: a member that differs from a
// majority is replaced, and the alarm ends when the others agree (rule J11).

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
)

// corruptionInterval separates etcd's comparisons of the members.
const corruptionInterval = time.Minute

var errDiverged = errors.New("the member's data differs from that of most other members")

// corruptionWarning returns the way out of an alarm that the hosts cannot resolve.
func (v view) corruptionWarning(voters int) diagnosis.Report {
	const obstacle = "the etcd members hold different data"
	const replace = "stop a host that is not the leader, rename the directory " + dataName + " in its state directory, "
	if len(v.quorate()) > voters/2 { // enough remain to admit it again
		return diagnosis.NoFailover(obstacle, "; if this lasts, "+replace+"and start it")
	}
	return diagnosis.NoFailover(obstacle, "; start the hosts that are down; if there are none or they are lost for good, "+replace+"restart all hosts with -refound, and "+hintForce)
}

func (m *member) corruptionAlarms() []*pb.AlarmMember {
	return slices.DeleteFunc(m.Server.Alarms(), func(a *pb.AlarmMember) bool { return a.Alarm != pb.AlarmType_CORRUPT })
}

// checksum returns answer.Checksum. The member must have caught up, or the alarm may be an old one.
func (m *member) checksum() string {
	if len(m.corruptionAlarms()) == 0 {
		return ""
	}
	sum, revision, err := m.Server.KV().HashStorage().HashByRev(0)
	if err != nil {
		return ""
	}
	return fmt.Sprint(revision, sum.CompactRevision, sum.Hash)
}

// judgeChecksums returns the checksum that a majority of the voters has, or "", and whether no host has another.
func (v view) judgeChecksums(voters int) (majority string, unanimous bool) {
	counts := map[string]int{v.me.Checksum: 1}
	for _, r := range v.quorate() {
		counts[r.Checksum]++
	}
	for sum, n := range counts {
		if n > voters/2 {
			majority = sum
		}
	}
	return majority, len(counts) == 1
}

// resolveCorruption returns errDiverged if this host's member must be replaced.
func (p *process) resolveCorruption(ctx context.Context, m *member, v view, voters int) error {
	switch majority, unanimous := v.judgeChecksums(voters); {
	case majority != "" && majority != v.me.Checksum:
		p.log("etcd member differs from the others, and is replaced")
		return errors.Join(errDiverged, p.dir.retire())
	case majority == "" || !unanimous:
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	for _, a := range m.corruptionAlarms() { // the next round repeats a request that fails
		_, _ = m.Server.Alarm(ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: a.MemberID, Alarm: a.Alarm})
	}
	return nil
}

// compareOnce compares m with the other members when it has started. etcd's own check at startup would delay
// it by seconds for each member that is down or starting too.
func (m *member) compareOnce(ctx context.Context) {
	select {
	case <-m.Server.ReadyNotify():
		_ = m.Server.CorruptionChecker().PeriodicCheck() // the Raft leader repeats it
	case <-ctx.Done():
	}
}
