use http_body_util::Full;

use super::*;

#[test]
fn timeout_header_is_digits_and_a_unit() {
    let check = |text: &str| {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-timeout", text.parse().unwrap());
        deadline(&headers)
    };
    assert_eq!(deadline(&HeaderMap::new()), Ok(None));
    assert_eq!(check("99999999H"), Ok(Some(Duration::from_hours(99999999))));
    assert_eq!(check("2M"), Ok(Some(Duration::from_mins(2))));
    assert_eq!(check("3S"), Ok(Some(Duration::from_secs(3))));
    assert_eq!(check("5000m"), Ok(Some(Duration::from_secs(5))));
    assert_eq!(check("7u"), Ok(Some(Duration::from_micros(7))));
    assert_eq!(check("1n"), Ok(Some(Duration::from_nanos(1))));
    assert_eq!(check("1x"), Err("timeout unit is not recognized: \"1x\"".to_owned()));
    assert_eq!(check("S"), Err("timeout string is too short: \"S\"".to_owned()));
    let long = Err("timeout string is too long: \"999999999S\"".to_owned());
    assert_eq!(check("999999999S"), long);
    for bad in ["-1S", "+1S", "1.5S", " 1S"] {
        assert!(check(bad).is_err(), "{bad:?}");
    }
}

#[test]
fn grpc_is_distinguished_from_plain_http() {
    let check = |version, kind: &str| {
        let request = Request::post("/").version(version).header("content-type", kind);
        is_grpc(&request.body(Full::<Bytes>::default()).unwrap())
    };
    for kind in ["application/grpc", "application/grpc+proto", "application/grpc;v=1"] {
        assert!(check(Version::HTTP_2, kind), "{kind}");
        assert!(!check(Version::HTTP_11, kind), "{kind}");
    }
    for kind in ["application/grpc-web", "application/json", ""] {
        assert!(!check(Version::HTTP_2, kind), "{kind}");
    }
}
