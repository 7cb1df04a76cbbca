//! The S3 client against scripted responses that a real server cannot be made to send.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use super::retry::with_jitter;
use super::*;

const FAST: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(1));
/// In place of a status: the server closes the connection.
const CLOSE: u16 = 0;

/// A store whose server sends `responses` and then repeats the last one, and the lines of its requests.
fn scripted(responses: Vec<(u16, String)>) -> (S3Store, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let location = S3Location::parse(&format!("http://{}/bucket", listener.local_addr().unwrap())).unwrap();
    let (record, requests) = channel();
    std::thread::spawn(move || {
        for (index, mut client) in listener.incoming().flatten().enumerate() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let _ = record.send(lines.take_while(|line| !line.is_empty()).collect::<String>());
            let (status, body) = &responses[index.min(responses.len() - 1)];
            let headers = "connection: close\r\nx-amz-bucket-region: eu-west-1";
            if *status != CLOSE {
                let _ =
                    write!(client, "HTTP/1.1 {status} X\r\n{headers}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            }
        }
    });
    let mut store = S3Store::new(&location, Credentials::new("id", "secret"), None).unwrap();
    store.retry = RequestRetry::new(FAST, Duration::from_mins(1));
    (store, requests)
}

fn error(status: u16, code: &str) -> (u16, String) {
    (status, format!("<Error><Code>{code}</Code></Error>"))
}

fn page(content: &str) -> (u16, String) {
    (200, format!(r#"<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{content}</ListBucketResult>"#))
}

#[test]
fn s3_outage_is_retried_until_it_ends() {
    let mut responses = vec![error(503, "SlowDown"); 20];
    responses.extend([error(500, "InternalError"), error(409, "OperationAborted"), error(400, "IncompleteBody")]);
    responses.extend([error(CLOSE, ""), error(502, ""), error(429, ""), (200, "content".into())]);
    assert_eq!(scripted(responses).0.read("file", None).unwrap(), "content");
}

#[test]
fn s3_misconfiguration_is_not_waited_for() {
    for (status, code, attempts, message) in [
        (403, "SignatureDoesNotMatch", 1, "SignatureDoesNotMatch"),
        (400, "ExpiredToken", 1, "ExpiredToken"),
        (404, "NoSuchBucket", 1, "NoSuchBucket"),
        (301, "PermanentRedirect", 1, "region (eu-west-1)"),
        (403, "InvalidObjectState", 1, "storage class"),
        (501, "NotImplemented", 1, "NotImplemented"),
        (507, "", 1, "Insufficient Storage"),
        (502, "", 6, "Bad Gateway"),
        (CLOSE, "", 6, "failed to read file"),
    ] {
        let (store, requests) = scripted(vec![error(status, code)]);
        let failure = store.read("file", None).unwrap_err();
        assert!(failure.to_string().contains(message) && failure.kind() != io::ErrorKind::NotFound, "{failure}");
        assert_eq!(requests.try_iter().count(), attempts, "{failure}");
    }
}

#[test]
fn s3_retries_end_at_their_limit() {
    let (mut store, _) = scripted(vec![error(503, "SlowDown")]);
    store.retry = RequestRetry::new(FAST, Duration::from_millis(50));
    assert_eq!(store.read("file", None).unwrap_err().kind(), io::ErrorKind::TimedOut);
    assert_eq!([0, 500, 501].map(|random| with_jitter(Duration::from_secs(2), random).as_secs()), [1, 2, 1]);
}

#[test]
fn s3_listing_continues_after_empty_and_malformed_pages() {
    let empty = page("<IsTruncated>true</IsTruncated><NextContinuationToken>a+b=</NextContinuationToken>");
    let last = page("<EncodingType>url</EncodingType><Contents><Key>d%2Ffile</Key><Size>3</Size></Contents>");
    let without_token = page("<IsTruncated>true</IsTruncated>");
    let (_, whole) = page("<MaxKeys>1000</MaxKeys>");
    let cut = (200, whole.replace("</ListBucketResult>", ""));
    let (store, requests) = scripted(vec![empty.clone(), cut, without_token, error(200, "InternalError"), last]);
    assert_eq!(store.list("d").unwrap(), [("d/file".to_owned(), 3)]);
    assert!(requests.try_iter().last().unwrap().contains("continuation-token=a%2Bb%3D"));
    assert!(scripted(vec![empty]).0.list("d").unwrap_err().to_string().contains("does not end"));
}

#[test]
fn s3_range_beyond_the_end_is_empty() {
    let (store, _) = scripted(vec![error(416, "InvalidRange")]);
    assert_eq!(store.read("file", Some(ByteRange { offset: 9, length: 1 })).unwrap(), "");
}

#[test]
fn s3_region_is_taken_from_amazon_host_names() {
    for (host, region) in [
        ("s3.eu-west-1.amazonaws.com", Some("eu-west-1")),
        ("s3-eu-west-1.amazonaws.com", Some("eu-west-1")),
        ("s3.dualstack.eu-west-1.amazonaws.com", Some("eu-west-1")),
        ("s3-fips.us-gov-west-1.amazonaws.com", Some("us-gov-west-1")),
        ("s3.cn-north-1.amazonaws.com.cn", Some("cn-north-1")),
        ("s3-external-1.amazonaws.com", None),
        ("s3.amazonaws.com", None),
        ("minio.eu-west-1.elb.amazonaws.com", None),
    ] {
        assert_eq!(region_in_host(host), region, "{host}");
    }
}
