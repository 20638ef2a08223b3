package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"kagami/test/testkit"
)

// Disk is an ext4 file system on a loop device, into which a test can inject one fault at a time. It
// requires Linux, root, e2fsprogs and util-linux. It is not safe for concurrent use.
//
// The device's image is on a second file system, so that freezing the second one stops the device:
//
//	dir (ext4) → loop device → work/outer/image (ext4) → loop device → work/image
//
// Both images are sparse, and the outer file system never flushes the machine's own disk.
type Disk struct {
	dir, work string
	bytes     int64
	cleaner   *exec.Cmd // runs cleanupScript
	lifeline  io.Closer // the cleaner's standard input; nil after Close
	heal      func() error
}

// BallastFile is the name of the file with which [Disk.Fill] fills a disk.
const BallastFile = "ballast"

// The ioctl requests of linux/fs.h and linux/ext4.h.
const (
	ioctlFreeze   = 0xC0045877 // FIFREEZE
	ioctlThaw     = 0xC0045878 // FITHAW
	ioctlShutdown = 0x8004587D // EXT4_IOC_SHUTDOWN
	noLogFlush    = 2          // EXT4_GOING_FLAGS_NOLOGFLUSH
)

// cleanupScript removes a disk when its standard input is closed. It is a separate process, so it
// also works if the test is killed or times out. A frozen file system would otherwise block its
// users for good.
const cleanupScript = `read -r line
for dir in "$2/outer" "$1"; do
	if mountpoint -q "$dir"; then fsfreeze --unfreeze "$dir" 2>/dev/null; fi
done
for dir in "$1" "$2/outer"; do
	umount "$dir" 2>/dev/null || umount --lazy "$dir" 2>/dev/null
done
rm -rf "$2"`

// MountDisk mounts an empty disk at dir, which it creates. The caller must close the disk.
func MountDisk(dir string, bytes int64) (*Disk, error) {
	work, err := os.MkdirTemp("", "kagami-disk-")
	if err != nil {
		return nil, err
	}
	d := &Disk{dir: dir, work: work, bytes: bytes, cleaner: exec.Command("sh", "-c", cleanupScript, "sh", dir, work)}
	d.cleaner.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // Ctrl-C must not reach it.
	if d.lifeline, err = d.cleaner.StdinPipe(); err == nil {
		err = d.cleaner.Start()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start the disk's cleaner: %w", err), os.RemoveAll(work))
	}
	if err := d.create(); err != nil {
		return nil, errors.Join(fmt.Errorf("create a disk at %s: %w", dir, err), d.Close())
	}
	return d, nil
}

func (d *Disk) outer() string { return filepath.Join(d.work, "outer") }

func (d *Disk) image() string { return filepath.Join(d.outer(), "image") }

func (d *Disk) create() error {
	if err := errors.Join(os.MkdirAll(d.dir, 0o755), os.Mkdir(d.outer(), 0o755)); err != nil {
		return err
	}
	outerImage := filepath.Join(d.work, "image")
	if err := formatImage(outerImage, 2*d.bytes, "-O", "^has_journal", "-N", "64"); err != nil {
		return err
	}
	if err := runSystemTool("mount", "-o", mountOptions+",nobarrier", outerImage, d.outer()); err != nil {
		return err
	}
	if err := formatImage(d.image(), d.bytes, "-J", "size=16"); err != nil {
		return err
	}
	return d.mount()
}

// mountOptions return the space of deleted files to the machine, and avoid writes that no test needs.
const mountOptions = "loop,discard,noatime,noinit_itable"

func (d *Disk) mount() error { return runSystemTool("mount", "-o", mountOptions, d.image(), d.dir) }

func formatImage(image string, bytes int64, options ...string) error {
	args := append([]string{
		"-q", "-F", "-b", "4096", "-m", "0", "-E", "lazy_itable_init=1,lazy_journal_init=1",
	}, options...)
	return runSystemTool("mkfs.ext4", append(args, image, fmt.Sprintf("%dk", bytes>>10))...)
}

func runSystemTool(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("run %s %v: %s: %w", name, args, out, err)
	}
	return nil
}

// controlMount sends an ioctl request to the file system that is mounted at dir. It refuses any other
// directory, because the request would then freeze or shut down the machine's own file system.
func controlMount(dir string, request uint, argument int) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	var own, parent unix.Stat_t
	if err := errors.Join(unix.Fstat(int(f.Fd()), &own), unix.Stat(filepath.Dir(dir), &parent)); err != nil {
		return fmt.Errorf("inspect %s: %w", dir, err)
	}
	if own.Dev == parent.Dev {
		return fmt.Errorf("%s is not a mount point", dir)
	}
	if err := unix.IoctlSetPointerInt(int(f.Fd()), request, argument); err != nil {
		return fmt.Errorf("send ioctl %#x to %s: %w", request, dir, err)
	}
	return nil
}

// Fail makes all writes return EIO until [Disk.Remount]. As in a power failure, data that was not synced is lost.
func (d *Disk) Fail() error { return controlMount(d.dir, ioctlShutdown, noLogFlush) }

// Remount repairs a failed disk. The process that used it must have exited.
func (d *Disk) Remount() error {
	// A test that reads the disk's files keeps it busy for a moment.
	if err := testkit.Poll(context.Background(), func() error { return unix.Unmount(d.dir, 0) }); err != nil {
		return fmt.Errorf("unmount %s: %w", d.dir, err)
	}
	return d.mount()
}

// Hang stops the device from completing writes, like a stuck cloud volume. Writes to the page cache
// may still succeed, but a sync blocks until [Disk.Heal].
func (d *Disk) Hang() error { return d.freeze(d.outer()) }

// Freeze blocks every change to the file system until [Disk.Heal], as a snapshot tool does.
func (d *Disk) Freeze() error { return d.freeze(d.dir) }

func (d *Disk) freeze(dir string) error {
	if err := controlMount(dir, ioctlFreeze, 0); err != nil {
		return err
	}
	d.heal = func() error { return controlMount(dir, ioctlThaw, 0) }
	return nil
}

// Fill takes all free space, and also any space that is freed later, until [Disk.Heal].
func (d *Disk) Fill() error {
	name := filepath.Join(d.dir, BallastFile)
	f, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	var filling sync.WaitGroup
	d.heal = func() error {
		cancel()
		filling.Wait()
		return errors.Join(f.Close(), os.Remove(name))
	}
	// fallocate fails when the disk is full. It keeps what it has allocated, and writes no data.
	_ = runSystemTool("fallocate", "--length", strconv.FormatInt(d.bytes, 10), name)
	if err := appendUntilError(f); !errors.Is(err, syscall.ENOSPC) {
		return fmt.Errorf("fill %s: %w", d.dir, err)
	}
	filling.Go(func() {
		tick := time.NewTicker(50 * time.Millisecond)
		defer tick.Stop()
		for ; ctx.Err() == nil; <-tick.C {
			_ = appendUntilError(f)
		}
	})
	return nil
}

func appendUntilError(f *os.File) error {
	block := make([]byte, 4<<10)
	for {
		if _, err := f.Write(block); err != nil {
			return err
		}
	}
}

// Heal ends a hang, a freeze or a fill. It does nothing if there is none.
func (d *Disk) Heal() error {
	heal := d.heal
	if heal == nil {
		return nil
	}
	d.heal = nil
	return heal()
}

// Close heals, unmounts and deletes the disk. It is idempotent.
func (d *Disk) Close() error {
	if d.lifeline == nil {
		return nil
	}
	err := errors.Join(d.Heal(), d.lifeline.Close(), d.cleaner.Wait())
	d.lifeline = nil
	return err
}

// MountDisks puts the data directory of each node on a [Disk] of its own. The nodes' logs and
// configuration stay outside. Call it before the nodes start. After an error, no node has a disk.
func (c *Cluster) MountDisks(bytes int64) error {
	c.disks = map[int]*Disk{}
	for id, node := range c.nodes {
		disk, err := MountDisk(node.DataDir(), bytes)
		if err != nil {
			return errors.Join(err, c.closeDisks())
		}
		c.disks[id] = disk
	}
	return nil
}

// Disk returns a node's disk, or nil if it has none.
func (c *Cluster) Disk(id int) *Disk { return c.disks[id] }

// HealDisks calls [Disk.Heal] for every node.
func (c *Cluster) HealDisks() (err error) {
	for _, disk := range c.disks {
		err = errors.Join(err, disk.Heal())
	}
	return err
}

func (c *Cluster) closeDisks() (err error) {
	for _, disk := range c.disks {
		err = errors.Join(err, disk.Close())
	}
	c.disks = nil
	return err
}
