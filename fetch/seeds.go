package fetch

// This file decides from which addresses clients discover the source. Those are the bootstrap servers, unless
// none of them responds. A broker that was learned earlier then takes their place.

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/zap"

	"kagami/internal/plural"
)

const (
	// learnedMax limits the addresses that are remembered for one source.
	learnedMax = 64
	// identifyTimeout limits the time for authentication and one Metadata request.
	identifyTimeout = 10 * time.Second
)

var plainAddress = regexp.MustCompile(`^[\w.:%\[\]-]{1,270}$`)

// Learn returns the sorted addresses of the brokers that are worth remembering: the valid ones that are not
// bootstrap servers, at most 64.
func (c Config) Learn(brokers []Broker) (addresses []string) {
	for _, b := range brokers {
		address, why := parseAddress(b.Address())
		if why == "" && plainAddress.MatchString(address) && !slices.Contains(c.Bootstrap, address) {
			addresses = append(addresses, address)
		}
	}
	slices.Sort(addresses)
	addresses = slices.Compact(addresses)
	return addresses[:min(len(addresses), learnedMax)]
}

// Reachable returns c unchanged, unless no bootstrap server responds. It then replaces the bootstrap servers with a
// learned broker that still belongs to the source, if there is one. It is for short-lived clients, and opens
// connections only if c has learned brokers.
func (c Config) Reachable(ctx context.Context) Config {
	if broker, _ := c.findSubstitute(ctx, ""); broker != "" {
		c.Bootstrap = []string{broker}
	}
	return c
}

// Responding returns c with only the bootstrap server that responds first, because a client would wait for its whole
// timeout on one whose machine has vanished. It returns c unchanged if that has only one, or none responds within 2 s.
func (c Config) Responding(ctx context.Context) Config {
	const patience = 2 * time.Second
	if len(c.Bootstrap) < 2 {
		return c
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	first, err := tryAll(ctx, c.Bootstrap, c.greet)
	if err == nil {
		c.Bootstrap = []string{first}
	}
	return c
}

// findSubstitute returns the learned broker to use in place of the bootstrap servers, or "" if none is needed or
// available. silence is the error of the bootstrap servers if none of them responds. The broker preferred is tried
// first, unless it is empty.
func (c Config) findSubstitute(ctx context.Context, preferred string) (broker string, silence error) {
	if len(c.Learned) == 0 {
		return "", nil
	}
	if _, silence = tryAll(ctx, c.Bootstrap, c.greet); !IsSilence(silence) {
		return "", nil
	}
	if slices.Contains(c.Learned, preferred) && c.verifyLearned(ctx, preferred) == nil {
		return preferred, silence
	}
	broker, _ = tryAll(ctx, c.Learned, c.verifyLearned)
	return broker, silence
}

// Diagnose finds out on new connections why the source cannot be read, and returns nil if it can. The error passes
// [IsSilence] only if neither a bootstrap server nor a learned broker responds.
func (c Config) Diagnose(ctx context.Context) error {
	address, err := tryAll(ctx, c.Bootstrap, c.greet)
	if err == nil {
		_, err = c.identify(ctx, address)
		return err
	}
	if !IsSilence(err) || len(c.Learned) == 0 {
		return err
	}
	if _, learnedErr := tryAll(ctx, c.Learned, c.verifyLearned); !IsSilence(learnedErr) {
		return learnedErr
	}
	return fmt.Errorf("%w; %s did not respond either", err, plural.Count(len(c.Learned), "other known broker"))
}

// verifyLearned returns nil if the broker at address belongs to the source and authentication with it succeeds.
func (c Config) verifyLearned(ctx context.Context, address string) error {
	if err := c.greet(ctx, address); err != nil {
		return err
	}
	id, err := c.identify(ctx, address)
	if err == nil && id != c.ClusterID {
		return fmt.Errorf("no bootstrap server responds, and at the former broker address %s %w",
			address, ErrOtherCluster)
	}
	return err
}

// identify returns the cluster ID of the broker at address. The caller has just had a response from that broker, so
// identify never returns an error that passes [IsSilence].
func (c Config) identify(ctx context.Context, address string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, identifyTimeout)
	defer cancel()
	if err := c.Auth.CheckToken(ctx); err != nil {
		return "", err
	}
	client, err := newClient(ctx, clientOptions{
		config:   c,
		clientID: softwareName,
		seeds:    []string{address},
		timeout:  identifyTimeout,
		log:      zap.NewNop(),
	})
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, client.Close) // the client ignores ctx while it connects
	cluster, err := probeSeed(ctx, client)
	switch {
	case err == nil:
		return cluster.ID, nil
	case IsLoginFailure(err):
		return "", &ConnectionError{Address: address, Request: "Metadata", Err: err}
	case ctx.Err() != nil, errors.Is(err, errClosedAtOnce):
		return "", fmt.Errorf("%s responds, but does not complete the login and a Metadata request; "+
			"check the broker, and that security.protocol matches its listener", address)
	}
	return "", fmt.Errorf("%s responds, but a Metadata request fails: %s", address, err.Error())
}

// tryAll calls try for all addresses concurrently, and returns the first address that succeeds. If all fail, it returns
// the most informative error: an authentication failure, or else any error that does not pass [IsSilence], or else the
// error of the first address.
func tryAll(ctx context.Context, addresses []string, try func(context.Context, string) error) (string, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	errs := make([]error, len(addresses))
	done := make(chan int, len(addresses))
	for i, address := range addresses {
		go func() { // the goroutine ends with ctx
			errs[i] = try(ctx, address)
			done <- i
		}()
	}
	for range addresses {
		if i := <-done; errs[i] == nil {
			return addresses[i], nil
		}
	}
	if i := slices.IndexFunc(errs, IsLoginFailure); i >= 0 {
		return "", errs[i]
	}
	return "", errs[max(0, slices.IndexFunc(errs, func(err error) bool { return !IsSilence(err) }))]
}

// Seeds keeps long-lived clients of one source pointed at an address that responds. It is safe for concurrent use.
type Seeds struct {
	config func() Config

	mu         sync.Mutex
	clients    []*kgo.Client
	substitute string // the learned broker in use, or empty
	silence    error
}

// NewSeeds returns Seeds that begin with the bootstrap servers. config returns the clients' current settings, including
// the brokers learned so far.
func NewSeeds(config func() Config) *Seeds { return &Seeds{config: config} }

// Update tests the addresses, and moves the clients to a learned broker or back. It connects only if there are learned
// brokers. s may be nil.
func (s *Seeds) Update(ctx context.Context) {
	if s == nil {
		return
	}
	config := s.config()
	current, _ := s.Substitute()
	broker, silence := config.findSubstitute(ctx, current)
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() != nil || broker == s.substitute {
		return
	}
	s.substitute = broker
	s.silence = silence
	addresses := config.Bootstrap
	if broker != "" {
		addresses = []string{broker}
	}
	for _, client := range s.clients {
		_ = client.UpdateSeedBrokers(addresses...) // it fails only for an invalid address
	}
}

// Substitute returns the learned broker that the clients use and why no bootstrap server responds, or "" while they
// use the bootstrap servers. s may be nil.
func (s *Seeds) Substitute() (broker string, silence error) {
	if s == nil {
		return "", nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.substitute, s.silence
}

// add registers a client. It must precede the first Update.
func (s *Seeds) add(client *kgo.Client) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clients = append(s.clients, client)
}
