//! Tests the system calls that change files in a mount. A second mount checks what was stored, because reads from the
//! first could come from the kernel's cache.

use super::{lone_home, mount_store, python::Python};

const EDITS: &str = r"write('f', b'abcdef')
    with open('f', 'r+b', buffering=0) as file:
        os.pwrite(file.fileno(), b'X', 2)
        same(read('f'), b'abXdef')
    os.truncate('f', 4)
    os.truncate('f', 6)
    write('f', b'end', 'ab')
    fails('EEXIST', write, 'f', b'', 'xb')
    os.chmod('f', 0o751)
    os.utime('f', ns=(0, 1_234_567_890_123_456_789))
    os.symlink('f', 'link')
    os.symlink('../no/where', 'dangling')
    write('tagged', b'more', 'ab')";

const RENAMES: &str = "os.mkdir('d', 0o750)
    write('d/target', b'old')
    with open('d/target', 'rb') as replaced, open('aside', 'wb', buffering=0) as moved:
        inode = os.stat('aside').st_ino
        moved.write(b'ne')
        os.rename('aside', 'd/target')
        os.rename('d', 'moved')
        moved.write(b'w')
        same(replaced.read(), b'old')
    same(os.stat('moved/target').st_ino, inode)
    same([entry.inode() for entry in os.scandir('moved')], [inode])
    fails('ENOTEMPTY', os.rmdir, 'moved')
    os.utime('moved', (0, 1_000_000_000))";

const DELETED_WHILE_OPEN: &str = "write('reused', b'stored')
    with open('reused', 'r+b', buffering=0) as file:
        os.remove('reused')
        write('reused', b'another')
        os.pwrite(file.fileno(), b' and more', 6)
        os.fsync(file)
        same(file.read(), b'stored and more')
        same(os.fstat(file.fileno()).st_nlink, 0)";

/// A script that writes through a memory map. Python's `mmap` keeps its own file descriptor open.
const MEMORY_MAP: &str = "write('mapped', bytes(10_000))
    with open('mapped', 'r+b') as file:
        view = mmap.mmap(file.fileno(), 0)
    view[4095:4097] = b'ab'
    view.flush()
    same(read('mapped', 4095, 2), b'ab')
    view[4097:4098] = b'c'
    view.close()";

const LIMITS: &str = r"fails('EPERM', os.link, 'f', 'hard')
    fails('EPERM', os.mkfifo, 'pipe')
    fails('EPERM', os.mknod, 'device', stat.S_IFCHR, os.makedev(1, 3))
    fails('EPERM', socket.socket(socket.AF_UNIX).bind, 'socket')
    fails('EPERM', os.chown, 'f', os.getuid() + 1, -1)
    os.chown('f', os.getuid(), os.getgid())
    assert error_of(os.getxattr, 'tagged', 'user.tag') in ['ENODATA', 'ENOTSUP']
    for path in ['.', 'f', 'moved']:
        same((os.stat(path).st_nlink, os.stat(path).st_uid), (1, os.getuid()))
    fails('EFBIG', os.truncate, 'f', (16 << 40) + 1)
    import shutil, subprocess
    running = subprocess.Popen([shutil.copy(shutil.which('cat'), './cat')], stdin=subprocess.PIPE)
    fails('ETXTBSY', os.open, 'cat', os.O_RDONLY | os.O_TRUNC)
    running.communicate()
    same(read('cat'), read(shutil.which('cat')))
    os.remove('cat')
    write('n' * 255, b'')
    os.remove('n' * 255)
    fails('ENAMETOOLONG', write, 'n' * 256, b'')
    assert error_of(write, b'\xff', b'') in ['EILSEQ', 'EINVAL']
    write('e\u0301', b'one file')
    same(read('\u00e9'), b'one file')
    os.remove('\u00e9')
    os.mkdir('deep')
    os.chdir('deep')
    for _ in range(15):
        os.mkdir('n' * 255)
        os.chdir('n' * 255)
    fails('ENAMETOOLONG', os.mkdir, 'n' * 255)
    os.chdir('../' * 16)";

const STORED: &str = r"same(ls('.'), 'dangling deep f link mapped moved reused tagged')
    same(read('link'), b'abXd\0\0end')
    same(os.readlink('dangling'), '../no/where')
    same((os.stat('f').st_mode, os.stat('f').st_mtime_ns), (0o100751, 1_234_567_890_123_456_789))
    same((os.stat('moved').st_mode, os.stat('moved').st_mtime), (0o40750, 1_000_000_000))
    same(read('moved/target'), b'new')
    same(read('reused'), b'another')
    same(read('mapped', 4095, 3), b'abc')";

/// A script that applies the same random operations to a file and to a copy in memory, like the fsx tool. The offsets
/// cluster around chunk boundaries.
const RANDOM_STEPS: &str = "rng = random.Random(1)
    model = bytearray()
    fd = os.open('Store/docs/random', os.O_CREAT | os.O_RDWR)
    for step in range(300):
        start = max(0, rng.randrange(4) * MIB + rng.choice([-1, 0, 1, rng.randint(-70_000, 70_000)]))
        length = rng.choice([1, 4096, rng.randint(1, 70_000), MIB])
        end = start + length
        action = rng.choice(['read', 'write'] * 3 + ['map', 'truncate', 'sync', 'reopen', 'evict'])
        if action in ['write', 'truncate']:
            model = model.ljust(start, bytes(1))
        if action == 'read':
            assert os.pread(fd, length, start) == model[start:end], step
        elif action == 'write':
            model[start:end] = rng.randbytes(length)
            same(os.pwrite(fd, model[start:end], start), length)
        elif action == 'map' and end <= len(model):
            with mmap.mmap(fd, 0) as view:
                assert view[start:end] == model[start:end], step
                view[start:end] = model[start:end] = rng.randbytes(length)
        elif action == 'truncate':
            del model[start:]
            os.ftruncate(fd, start)
        elif action == 'sync':
            os.fsync(fd)
        elif action == 'reopen':
            os.close(fd)
            fd = os.open('Store/docs/random', os.O_RDWR)
        elif action == 'evict':
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        assert os.fstat(fd).st_size == len(model), step
    os.close(fd)";

pub fn calls() -> Result<(), String> {
    let home = lone_home("mkdir docs; echo text >docs/tagged");
    let python = Python::start(&home);
    python.run("os.setxattr('docs/tagged', 'user.tag', b'red')");
    home.text("add --preserve --name docs docs");
    let mount = mount_store(&home, &["docs"]);
    python.run("home = os.getcwd(); os.chdir('Store')");
    for code in [EDITS, RENAMES, DELETED_WHILE_OPEN, MEMORY_MAP, LIMITS, STORED] {
        python.run(code);
    }

    let rival = Python::start(&home);
    python.run("file = open('f', 'r+b'); fcntl.flock(file, fcntl.LOCK_EX); fcntl.lockf(file, fcntl.LOCK_EX, 4)");
    rival.run(
        "file = open('Store/f', 'r+b')
        at_once = fcntl.LOCK_EX | fcntl.LOCK_NB
        fails('EAGAIN', fcntl.flock, file, at_once)
        fails('EAGAIN', fcntl.lockf, file, at_once, 1, 3)
        fcntl.lockf(file, at_once, 1, 4)",
    );
    python.run("file.close(); os.chdir(home)");
    rival.run("fcntl.flock(file, at_once); fcntl.lockf(file, at_once); file.close()");

    drop(mount);
    let _mount = mount_store(&home, &["docs"]);
    python.run("os.chdir('Store')");
    python.run(STORED);
    home.text("rm docs/deep");
    home.text("get docs -o copy");
    rival.run("same(os.getxattr('copy/tagged', 'user.tag'), b'red')");
    Ok(())
}

pub fn contents() -> Result<(), String> {
    let home = lone_home("");
    let mount = mount_store(&home, &[]);
    let python = Python::start(&home);
    python.run("os.mkdir('Store/docs')");
    python.run(RANDOM_STEPS);
    python.run(
        "large = random.Random(2).randbytes(44 * MIB + 1)
        with open('Store/docs/large', 'w+b') as file:
            file.write(large)
            file.seek(0)
            file.write(b'header')
        with open('Store/docs/sparse', 'wb') as file:
            file.seek(2048 * MIB - 2)
            file.write(b'data')
            file.truncate(3072 * MIB)",
    );

    drop(mount);
    let _mount = mount_store(&home, &[]);
    python.run(
        r"same(read('Store/docs/random'), model)
        same(read('Store/docs/large'), b'header' + large[6:])
        same(os.path.getsize('Store/docs/sparse'), 3072 * MIB)
        same(read('Store/docs/sparse', 2048 * MIB - 3, 6), b'\0data\0')
        same(read('Store/docs/sparse', 3071 * MIB), bytes(MIB))",
    );
    home.text("verify docs");
    Ok(())
}
