package guard

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/nats-io/nats-server/v2/server"
	"go.uber.org/zap"
)

// DamagedDir is the subdirectory of JetStream's directory to which Repair moves damaged files.
const DamagedDir = "damaged"

var errDamaged = errors.New("damaged Raft log")

// messageRange is the range of sequences that a stream's files must contain according to the
// stream's Raft log. It is harmless if later messages are missing, because JetStream restores them
// from that log.
type messageRange struct{ first, last uint64 }

// Repair verifies JetStream's files and moves damaged ones aside, so that JetStream copies their
// contents from the other servers. Call it before JetStream starts. self is the server's Raft peer
// ID, and servers is the number of configured nodes.
func (g *Guard) Repair(self string, servers int) error {
	dirs, err := os.ReadDir(g.groupDir(""))
	if ignoreMissing(err) != nil {
		return fmt.Errorf("list Raft groups of the journal: %w", err)
	}
	for _, dir := range dirs {
		p := g.progress.Groups[dir.Name()]
		if dir.IsDir() {
			stream, _ := readStoreMeta(g.groupDir(dir.Name()))
			p.Stream = cmp.Or(p.Stream, stream)
			g.progress.Groups[dir.Name()] = p
		}
	}
	groupsOfStream := map[string]int{}
	for _, p := range g.progress.Groups {
		groupsOfStream[p.Stream]++
	}
	ends := map[string]uint64{}
	for name, p := range g.progress.Groups {
		if groupsOfStream[p.Stream] > 1 {
			// Several Raft groups name this stream, and it is unknown which one is current.
			// Clearing the name makes repairGroup leave the stream's files alone.
			p.Stream = ""
		}
		p.Size = cmp.Or(p.Size, servers)
		end, err := g.repairGroup(g.groupDir(name), p, self)
		if err != nil {
			return fmt.Errorf("verify Raft group %s of the journal: %w", name, err)
		}
		if !missing(g.groupDir(name)) {
			ends[name] = end
		}
	}
	g.recordFound(ends)
	return nil
}

// repairGroup returns the index at which the group's log ends after the repair.
func (g *Guard) repairGroup(dir string, p groupProgress, self string) (end uint64, err error) {
	if files, _ := os.ReadDir(dir); len(files) == 1 && files[0].Name() == voteFile && p.Stream != "" {
		// Only the vote file exists. An earlier repair has reset this Raft group and JetStream has
		// not run it since, so there is nothing to verify.
		return 0, nil
	}
	vote, err := os.ReadFile(filepath.Join(dir, voteFile))
	if ignoreMissing(err) != nil {
		return 0, err
	}
	var term uint64
	if len(vote) >= 8 {
		term = le.Uint64(vote)
		vote = vote[8:]
	}
	// newVote is written to the Raft vote file if the stored vote may have been lost. It is a vote
	// for this server in a new term, so the server can neither vote twice in an earlier term nor
	// follow a deposed leader.
	newVote := append(le.AppendUint64(nil, max(term, p.Term)+1), self...)
	end, needed, err := g.verifyLog(dir, p.Commit)
	if errors.Is(err, errDamaged) {
		g.opts.Logger.Error("journal Raft log is damaged and will be copied from the other nodes; "+
			"start all of them, and see docs/how-to/recover-a-cluster.md if one is lost",
			zap.String("directory", dir), zap.String("stream", p.Stream), zap.Error(err))
		return 0, g.resetGroup(dir, p, self, newVote)
	}
	isOutdated := term < p.Term || (term == p.Term && p.Vote != "" && string(vote) != p.Vote)
	if err == nil && !missing(dir) && isOutdated {
		g.opts.Logger.Warn("the journal's Raft term and vote file is damaged or outdated; "+
			"continuing in a new Raft term", zap.String("directory", dir))
		err = writeSynced(filepath.Join(dir, voteFile), newVote)
	}
	if err == nil && p.Stream != "" {
		err = g.repairStream(g.streamDir(p.Stream), needed)
	}
	return end, errors.Join(err, removeDamagedMeta(dir))
}

// verifyLog checks a Raft group's snapshot and log, and returns the last index and the range of
// messages that the group's stream must contain. It returns errDamaged if an entry up to commit is
// missing, or if a later entry is damaged in a way that an interrupted write cannot explain.
func (g *Guard) verifyLog(dir string, commit uint64) (last uint64, needed messageRange, err error) {
	needed = messageRange{first: 1}
	snapshot, state, err := readSnapshot(dir)
	if err != nil {
		return 0, needed, err
	}
	if s, err := server.DecodeStreamState(state); err == nil {
		needed = messageRange{max(s.FirstSeq, 1), s.LastSeq}
	} else if s := (server.StreamState{}); json.Unmarshal(state, &s) == nil {
		// The snapshot is JSON. JetStream uses that format until it knows that its peers support
		// the binary one.
		needed = messageRange{max(s.FirstSeq, 1), s.LastSeq}
	}
	last = snapshot
	err = forEachBlock(dir, func(b block) error {
		for _, r := range b.records {
			switch {
			case r.sequence <= snapshot:
			case !r.tombstone && r.sequence <= last+1:
				last = max(last, r.sequence)
				needed.first = max(needed.first, purgedBelow(r.payload))
			case !g.mayHaveLostWrites:
				return fmt.Errorf("%w: entries between the snapshot at %d and entry %d are missing",
					errDamaged, snapshot, r.sequence)
			}
		}
		if b.corrupt() {
			return fmt.Errorf("%w: invalid record at byte %d of %s", errDamaged, b.validBytes, b.path)
		}
		return nil
	})
	if err == nil && last < commit {
		err = fmt.Errorf("%w: it ends at entry %d, but entry %d was committed", errDamaged, last, commit)
	}
	return last, needed, err
}

// resetGroup moves a damaged Raft group's files aside, so that this server rejoins the group with
// an empty log. If the reset is interrupted, the next start still finds the group damaged.
func (g *Guard) resetGroup(dir string, p groupProgress, self string, vote []byte) error {
	if err := g.MarkLost(); err != nil {
		return err
	}
	if p.Stream != "" {
		if err := g.moveAside(g.streamDir(p.Stream)); err != nil {
			return err
		}
	}
	if err := g.moveAside(dir); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if filepath.Base(dir) == metaGroup {
		// Record the group size. Otherwise JetStream guesses a size that is too low, and two
		// servers with empty logs could elect a leader.
		peers := append(le.AppendUint32(le.AppendUint32(nil, uint32(p.Size)), 1), self...)
		if err := writeSynced(filepath.Join(dir, peersFile), peers); err != nil {
			return err
		}
	}
	return writeSynced(filepath.Join(dir, voteFile), vote)
}

// repairStream truncates a stream at its first missing message. JetStream restores missing messages
// at the end of a stream from the Raft log or the leader, but would assume that messages missing
// from the middle were deleted on purpose.
func (g *Guard) repairStream(dir string, needed messageRange) error {
	next := needed.first
	gap := false
	truncated := false
	err := forEachBlock(dir, func(b block) error {
		for _, r := range b.records {
			if gap = gap || (!r.tombstone && r.sequence > next); !gap && !r.tombstone && r.sequence == next {
				next++
			}
		}
		switch {
		case gap:
			return g.moveAside(b.path)
		case len(b.rest) > 0:
			truncated = true
			return os.Truncate(b.path, int64(b.validBytes))
		default:
			return nil
		}
	})
	isIncomplete := gap || truncated || next <= needed.last
	if err == nil && isIncomplete {
		g.opts.Logger.Warn("journal stream is incomplete and will be restored from its Raft log or from another node",
			zap.String("directory", dir), zap.Uint64("first_missing_sequence", next))
		err = ignoreMissing(os.Remove(filepath.Join(dir, blocksDir, indexFile)))
	}
	return errors.Join(err, removeDamagedMeta(dir))
}

// removeDamagedMeta removes the metadata file of a JetStream store if the file is damaged. JetStream
// recreates a missing file.
func removeDamagedMeta(dir string) error {
	if _, intact := readStoreMeta(dir); intact {
		return nil
	}
	return ignoreMissing(os.Remove(filepath.Join(dir, server.JetStreamMetaFile)))
}

// moveAside moves a file or directory to DamagedDir. It is not deleted, because its contents may
// exist on no other node.
func (g *Guard) moveAside(path string) error {
	if missing(path) {
		return nil
	}
	relative, err := filepath.Rel(g.opts.Dir, path)
	if err != nil {
		return err
	}
	to := filepath.Join(g.opts.Dir, DamagedDir, relative+g.opts.Clock.Now().UTC().Format("-20060102T150405.000"))
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return err
	}
	return os.Rename(path, to)
}

func writeSynced(path string, content []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	return errors.Join(err, f.Sync(), f.Close())
}
