package member

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/etcdserverpb/gw"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/pkg/v3/featuregate"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.etcd.io/etcd/server/v3/features"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

const (
	// A cluster writes a few kB per failover, so etcd's default sizes would only waste disk space.
	quotaBytes      = 256 << 20
	logSegmentBytes = 4 << 20
	reservedBytes   = 2 << 20
	// maxLearners lets all hosts of a new cluster join at once.
	maxLearners = 16
	// quorumTimeout bounds the check for a quorum, and changeTimeout a change of the members.
	quorumTimeout, changeTimeout = 1500 * time.Millisecond, 5 * time.Second
)

// member is a running etcd member.
type member struct {
	*embed.Etcd
	api  http.Handler // etcd's JSON API
	grpc *grpc.Server
	conn *grpc.ClientConn
}

// startMember starts etcd. If the data directory is empty, it founds a store if peers lists only this
// host, and otherwise joins peers.
func (p *process) startMember(storeID string, peers map[string]string) (*member, error) {
	cfg, err := etcdConfig(p.spec)
	if err != nil {
		return nil, err
	}
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(p.etcdLogger())
	var initial []string
	for name, peer := range peers {
		initial = append(initial, name+"="+peer)
	}
	cfg.InitialCluster, cfg.InitialClusterToken = strings.Join(initial, ","), storeID
	if len(peers) != 1 { // without peers, a log that has just vanished is an error
		cfg.ClusterState = embed.ClusterStateFlagExisting
	}
	wal.SegmentSizeBytes = logSegmentBytes
	m := new(member)
	if m.Etcd, err = embed.StartEtcd(cfg); err != nil {
		return nil, fmt.Errorf("start etcd: %w", err)
	}
	return m, m.serveAPI()
}

func etcdConfig(spec Spec) (*embed.Config, error) {
	listen, err := net.ResolveTCPAddr("tcp", offsetPort(spec.Listen, peerPort)) // etcd accepts no names
	if err != nil {
		return nil, err
	}
	if listen.IP == nil {
		listen.IP = net.IPv4zero
	}
	dir := stateDir(spec.StateDir)
	cfg := embed.NewConfig()
	cfg.Name, cfg.Dir = spec.Name, dir.path(dataName)
	cfg.ListenPeerUrls = []url.URL{{Scheme: "https", Host: listen.String()}}
	cfg.AdvertisePeerUrls = []url.URL{{Scheme: "https", Host: offsetPort(spec.Address, peerPort)}}
	cfg.ListenClientUrls = nil
	cfg.AdvertiseClientUrls = []url.URL{{Scheme: "https", Host: offsetPort(spec.Address, clientPort)}}
	cfg.AutoCompactionMode, cfg.AutoCompactionRetention = embed.CompactorModePeriodic, "1h"
	cfg.QuotaBackendBytes, cfg.MaxLearners = quotaBytes, maxLearners
	cfg.TlsMinVersion = "TLS1.3"
	cfg.CorruptCheckTime = corruptionInterval
	gates := cfg.ServerFeatureGate.(featuregate.MutableFeatureGate)
	if err := gates.SetFromMap(map[string]bool{string(features.CompactHashCheck): true}); err != nil {
		return nil, err
	}

	own, ownErr := spec.Secrets.Issue(hostkey.Host, "zeoraid host")
	trusted, trustedErr := spec.Secrets.Authorities(hostkey.Host)
	if err := errors.Join(ownErr, trustedErr); err != nil {
		return nil, err
	}
	ownFile, trustedFile := dir.path(dataName, "host.pem"), dir.path(dataName, "authorities.pem")
	cfg.PeerTLSInfo = transport.TLSInfo{
		CertFile: ownFile, KeyFile: ownFile, TrustedCAFile: trustedFile, ClientCertAuth: true,
		ServerName: hostkey.ServerName, SkipClientSANVerify: true, MinVersion: tls.VersionTLS13,
	}
	if err = osfile.Replace(ownFile, own); err == nil {
		err = osfile.Replace(trustedFile, trusted)
	}
	if before, _ := os.ReadFile(trustedFile); osfile.IsFull(err) && bytes.Equal(before, trusted) {
		return cfg, nil // the files of the last start have the same secrets
	}
	return cfg, err
}

// serveAPI sets m.api. The gateway needs a gRPC connection for watches and leases, which stays in memory.
func (m *member) serveAPI() (err error) {
	pipe := bufconn.Listen(64 << 10)
	m.grpc = v3rpc.Server(m.Server, nil, nil)
	go m.grpc.Serve(pipe) // until close
	m.conn, err = grpc.NewClient("passthrough:member", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return pipe.DialContext(ctx) }))
	if err != nil {
		return err
	}
	mux := runtime.NewServeMux(runtime.WithMarshalerOption(runtime.MIMEWildcard, &runtime.JSONPb{
		MarshalOptions:   protojson.MarshalOptions{UseProtoNames: true},
		UnmarshalOptions: protojson.UnmarshalOptions{DiscardUnknown: true},
	}))
	for _, register := range []func(context.Context, *runtime.ServeMux, *grpc.ClientConn) error{
		gw.RegisterKVHandler, gw.RegisterWatchHandler, gw.RegisterLeaseHandler, gw.RegisterClusterHandler, gw.RegisterMaintenanceHandler,
	} {
		err = errors.Join(err, register(context.Background(), mux, m.conn))
	}
	m.api = mux
	return err
}

// close hands the Raft leadership to another member, and stops this one.
func (m *member) close() {
	m.conn.Close()
	m.grpc.Stop()
	m.Close()
}

func (m *member) id() uint64 { return uint64(m.Server.MemberID()) }

func (m *member) leadsRaft() bool { return m.Server.Lead() == m.id() }

// members returns the current members, or nil unless this one votes and has a quorum.
func (m *member) members(ctx context.Context) []*membership.Member {
	if m == nil || m.Server.Lead() == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	all, _ := m.Server.MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
	for _, v := range all {
		if uint64(v.ID) == m.id() && !v.IsLearner {
			return all
		}
	}
	return nil
}

// admit adds h as a learner, in place of any member with its name or address: a member that has lost its
// data has forgotten its votes, and must not return under the same id (rule J2).
func (m *member) admit(ctx context.Context, h host) (admission, error) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	peer := urlOf(h.Address, peerPort)
	urls, err := types.NewURLs([]string{peer})
	if err != nil {
		return admission{}, err
	}
	all := m.members(ctx)
	if all == nil {
		return admission{}, errors.New("there is no quorum")
	}
	for _, v := range all {
		if v.Name == h.Name || v.PeerURLs[0] == peer {
			if _, err := m.Server.RemoveMember(ctx, uint64(v.ID)); err != nil {
				return admission{}, fmt.Errorf("remove the former member: %w", err)
			}
		}
	}
	// etcd derives the id from the URL and the third argument.
	if all, err = m.Server.AddMember(ctx, *membership.NewMemberAsLearner(h.Name, urls, rand.Text(), nil)); err != nil {
		return admission{}, err
	}
	a := admission{Peers: make(map[string]string)}
	for _, v := range all {
		a.Peers[v.Name] = v.PeerURLs[0]
	}
	return a, nil
}
