//! Tar variants that Go's reader accepts.

use std::ffi::OsString;
use std::os::unix::fs::FileExt as _;
use std::process::Command;

use super::*;
use crate::images::entry::Attributes;

fn with_pax(records: &[(&str, &[u8])], entries: &[(&str, Kind<'_>)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_pax_extensions(records.iter().copied()).unwrap();
    [builder.get_ref().clone(), archive(entries)].concat()
}

#[test]
fn final_padding_is_optional_but_file_data_is_not() {
    let whole = archive(&[("f", Kind::File("hello"))]);
    for (length, is_valid) in [(0, true), (100, false), (516, false), (517, true), (600, true), (1024, true)] {
        let (outer, result) = unpacked(&whole[..length]);
        match result {
            Ok(found) => assert!(is_valid && found.id == LayerId(Digest::of(&whole[..length])), "{length}"),
            Err(error) => assert!(!is_valid && error.to_string().contains("truncated"), "{length}: {error}"),
        }
        if length >= 517 {
            assert_eq!(fs::read(outer.path().join("layer/f")).unwrap(), b"hello");
        }
    }
}

#[test]
fn pax_records_may_hold_any_bytes() {
    let capability = [&[1, 0, 0, 2, b'\n'][..], &[0; 15]].concat();
    let records: [(&str, &[u8]); 5] = [
        ("SCHILY.xattr.security.capability", &capability),
        ("SCHILY.xattr.trusted.overlay.redirect", b"/etc"),
        ("path", b"two\nlines"),
        ("uid", b"3000000"),
        ("mtime", b"1500.25"),
    ];
    let (outer, result) = unpacked(&with_pax(&records, &[("short", Kind::File("x"))]));
    result.unwrap();
    let found = Attributes::read(&outer.path().join("layer/two\nlines")).unwrap();
    assert_eq!((found.uid, found.mtime.tv_sec(), found.mtime.tv_nsec()), (3_000_000, 1500, 250_000_000));
    assert_eq!(found.xattrs, [(OsString::from("security.capability"), capability)]);
}

#[test]
fn user_attributes_of_symbolic_links_are_ignored() {
    let (outer, result) = unpacked(&with_pax(&[("SCHILY.xattr.user.a", b"b")], &[("link", Kind::Symlink("to"))]));
    result.unwrap();
    assert_eq!(fs::read_link(outer.path().join("layer/link")).unwrap(), Path::new("to"));
}

#[test]
fn directories_of_old_archivers_are_recognized() {
    let sized = |header: &mut tar::GnuHeader| {
        header.typeflag = *b"5";
        header.name[0] = b'd';
        header.size = *b"00000010000\0";
    };
    for bytes in [odd(sized, b""), odd(|header| header.name[..2].copy_from_slice(b"d/"), b"")] {
        let (outer, result) = unpacked(&bytes);
        result.unwrap();
        assert!(outer.path().join("layer/d").is_dir() && outer.path().join("layer/after").is_file());
    }
}

#[test]
fn sparse_files_keep_their_content_and_holes() {
    let source = tempfile::tempdir().unwrap();
    let file = fs::File::create(source.path().join("holes")).unwrap();
    // More fragments than fit into a GNU header.
    (1..8).for_each(|number| file.write_all_at(b"fragment", number << 17).unwrap());
    file.set_len(2 << 20).unwrap();
    for format in ["-Hgnu", "--sparse-version=0.0", "--sparse-version=0.1", "--sparse-version=1.0"] {
        let packed = Command::new("tar").args(["-cS", "-Hposix", format, "holes"]).current_dir(&source).output();
        let (outer, result) = unpacked(&packed.unwrap().stdout);
        assert_eq!(result.unwrap().size_bytes, 2 << 20, "{format}");
        let path = outer.path().join("layer/holes");
        assert!(fs::read(&path).unwrap() == fs::read(source.path().join("holes")).unwrap(), "{format}");
        assert!(fs::metadata(path).unwrap().blocks() < 1024, "{format}");
    }
}

#[test]
fn invalid_sparse_maps_are_rejected() {
    for map in ["0", "0,1", "4,2,0,2", "9,4", "18446744073709551615,4", "a,b"] {
        let records: [(&str, &[u8]); 2] = [("GNU.sparse.size", b"10"), ("GNU.sparse.map", map.as_bytes())];
        let error = unpacked(&with_pax(&records, &[("f", Kind::File("data"))])).1.unwrap_err();
        assert!(error.to_string().starts_with("invalid"), "{map}: {error}");
    }
}
