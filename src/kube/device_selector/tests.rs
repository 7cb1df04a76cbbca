//! Results, errors and cost estimates of device selectors.

use serde_json::json;

use super::*;

fn evaluate(expression: &str) -> Result<bool, String> {
    let device: Device = serde_json::from_value(json!({
        "name": "gpu-0",
        "attributes": {
            "model": { "string": "a100" }, "cores": { "int": 108 }, "ecc": { "bool": true },
            "firmware": { "version": "1.2.3" }, "pci.example.org/root": { "string": "0000:00" },
        },
        "capacity": { "memory": { "value": "80Gi" } },
    }))
    .unwrap();
    let input = SelectorInput::new("gpu.example.com", &device).unwrap();
    DeviceSelector::compile(expression).unwrap().evaluate(&input).0
}

#[test]
fn selector_reads_attributes_and_capacity_by_domain() {
    for (expression, expected) in [
        ("device.driver == 'gpu.example.com'", true),
        ("device.allowMultipleAllocations", false),
        ("device.attributes['gpu.example.com'].ecc", true),
        ("device.attributes[device.driver]['cores'] > 100", true),
        ("device.attributes['pci.example.org'].root == '0000:00'", true),
        ("device.attributes['gpu.example.com'].firmware.isGreaterThan(semver('1.10.0'))", false),
        ("device.capacity['gpu.example.com'].memory.compareTo(quantity('40Gi')) >= 0", true),
        ("cel.bind(gpu, device.attributes['gpu.example.com'], gpu.ecc && gpu.model.matches('^a'))", true),
        ("'other.org' in device.attributes", false),
        ("'model' in device.attributes['other.org']", false),
        ("size(device.capacity[device.driver + '.x']) == 0", true),
        ("device.attributes['other.org'].?model.orValue('') == ''", true),
        ("device.attributes.exists_one(domain, domain == 'pci.example.org')", true),
    ] {
        assert_eq!(DeviceSelector::validate(expression), Ok(()), "{expression}");
        assert_eq!(evaluate(expression), Ok(expected), "{expression}");
    }
}

#[test]
fn selector_failures_name_the_cause() {
    let missing = evaluate("device.attributes['other.org'].model == 'a'").unwrap_err();
    assert!(missing.starts_with("no such key: model. consider using CEL optional chaining"), "{missing}");
    let not_boolean = evaluate("device.attributes['gpu.example.com'].cores").unwrap_err();
    assert_eq!(not_boolean, "CEL result of type int could not be converted to bool");
}

#[test]
fn invalid_selectors_are_rejected() {
    for (expression, expected) in [
        ("?!", "compilation failed: ERROR: <input>:1:1: Syntax error"),
        ("1", "must evaluate to bool or the unknown type, not int"),
        ("device.name == 'a'", "undefined field 'name'"),
        ("device.capacity['a'].b > 1", "found no matching overload"),
        ("cel.bind(a.b, 1, true)", "cel.bind() variable names must be simple identifiers"),
    ] {
        let error = DeviceSelector::validate(expression).unwrap_err().to_string();
        assert!(error.contains(expected), "{expression}: {error}");
    }
    assert_eq!(DeviceSelector::validate(&format!("true{}", " ".repeat(MAX_LENGTH))), Err(SelectorError::TooLong));
}

#[test]
fn expensive_selector_is_rejected_and_stops_at_the_cost_limit() {
    let nest = |body: String, level| format!("[0, 1, 2, 3, 4, 5, 6, 7, 8, 9].all(v{level}, {body})");
    let expression = (0..7).fold("device.driver != ''".to_owned(), nest);
    assert_eq!(DeviceSelector::validate(&expression), Err(SelectorError::TooComplex));
    assert_eq!(evaluate(&expression).unwrap_err(), "operation cancelled: actual cost limit exceeded");
}

/// The figures are those of Kubernetes' tests.
#[test]
fn selector_estimates_match_kubernetes() {
    for (expression, expected) in [
        ("device.driver == 'dra.example.com'", 4),
        ("device.attributes['dra.example.com'].name", 4),
        ("device.attributes['dra.example.com'].name == 'fish'", 5),
        ("cel.bind(dra, device.attributes['dra.example.com'], dra.name)", 15),
        ("device.attributes['dra.example.com'].services.matches('[^a]?sym')", 18),
        ("device.capacity['dra.example.com'].name.isGreaterThan(quantity('1Ki'))", 6),
    ] {
        let (_, checked) = DeviceSelector::build(expression).unwrap();
        assert_eq!(checked.estimated_cost(Some(&DECLARATION)), expected, "{expression}");
    }
}
