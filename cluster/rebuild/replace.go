package rebuild

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"kagami/messages"
)

// replacementSuffix names the directory that is written beside the one that it replaces.
const replacementSuffix = ".rebuilt"

// Replace is like [Plan.Write], but puts the result in the place of the first surviving directory, so that the node's
// settings can stay. That directory is kept beside it, and Replace returns its new path. Call [FinishReplace] before
// making the plan.
func (p *Plan) Replace(ctx context.Context, by messages.Requester, now time.Time) (kept string, _ error) {
	dir, err := filepath.Abs(p.survivors[0].dir)
	if err != nil {
		return "", err
	}
	replacement := dir + replacementSuffix
	// An earlier attempt was interrupted, and the node may have run since.
	if complete, _ := Pending(replacement); complete {
		if err := os.RemoveAll(replacement); err != nil {
			return "", err
		}
	}
	if err := p.Write(ctx, replacement, by, now); err != nil {
		return "", err
	}
	kept = dir + ".before-rebuild-" + now.UTC().Format("20060102T150405Z")
	if err := rename(filepath.Dir(dir), filepath.Base(dir), filepath.Base(kept)); err != nil {
		return "", err
	}
	_, err = FinishReplace(dir)
	return kept, err
}

// FinishReplace completes a [Plan.Replace] of dir that was interrupted between its two renames. It reports whether dir
// is a rebuilt directory on which no node has started yet.
func FinishReplace(dir string) (rebuilt bool, _ error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return false, err
	}
	if complete, _ := Pending(dir + replacementSuffix); complete && !exists(dir) {
		if err := rename(filepath.Dir(dir), filepath.Base(dir)+replacementSuffix, filepath.Base(dir)); err != nil {
			return false, err
		}
	}
	return Pending(dir)
}
