"""Checks raw responses against botocore's model of the service, which its own parser does not: that skips unknown
elements and accepts any name for a list's items."""

from datetime import datetime
from xml.etree import ElementTree

from botocore.model import OperationModel, Shape

# Codes that any action may return; the model does not list them.
COMMON = {
    "AccessDenied",
    "InvalidClientTokenId",
    "InvalidParameterCombination",
    "InvalidParameterValue",
    "MissingParameter",
    "ServiceUnavailable",
    "SignatureDoesNotMatch",
}
SCALARS = {
    "boolean": ["false", "true"].index,
    "double": float,
    "integer": int,
    "long": int,
    "string": str,
    "timestamp": datetime.fromisoformat,
}


def local_name(element: ElementTree.Element) -> str:
    return element.tag.rpartition("}")[2]


def check_element(element: ElementTree.Element, shape: Shape) -> None:
    for child in element:
        name = local_name(child)
        if shape.type_name == "list":
            assert name == shape.member.serialization.get("name", "member"), f"{name} in {shape.name}"
            check_element(child, shape.member)
        else:
            assert name in shape.members, f"{shape.name} has no {name}"
            check_element(child, shape.members[name])
    if shape.type_name in SCALARS:
        SCALARS[shape.type_name](element.text or "")


def check_response(operation: OperationModel, status: int, body: bytes) -> None:
    root = ElementTree.fromstring(body)
    if status != 200:
        code = root.findtext("{*}Error/{*}Code")
        declared = {error.error_code: error.metadata["error"]["httpStatusCode"] for error in operation.error_shapes}
        assert code in COMMON or declared.get(code) == status, f"{operation.name} does not declare {code} {status}"
        return
    assert local_name(root) == f"{operation.name}Response"
    if operation.output_shape:
        check_element(root.find("{*}" + operation.output_shape.serialization["resultWrapper"]), operation.output_shape)
