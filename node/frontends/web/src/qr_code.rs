//! Renders QR codes, and serves the QR code of the network's join code.

use std::fmt::Write as _;

use axum::{
    Router,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::get,
};
use p2p_node_api::routes::ApiState;
use p2p_node_daemon::node::LocalNode;
use qrcode::{Color, EcLevel, QrCode};

/// Width of the quiet zone, in modules (ISO/IEC 18004, 9.1).
const MARGIN: usize = 4;

pub(super) fn routes(api: ApiState<LocalNode>) -> Router {
    Router::new().route("/join.svg", get(serve_qr_code)).with_state(api)
}

async fn serve_qr_code(State(api): State<ApiState<LocalNode>>) -> Response {
    let drawn = api.node.join_code().and_then(|code| render_svg(code.to_text().to_uppercase().as_bytes()));
    api.node.apply_lock_outs().await;
    match drawn {
        Some(svg) => ([(header::CONTENT_TYPE, "image/svg+xml")], svg).into_response(),
        None => (StatusCode::NOT_FOUND, "an open network has no join code\n").into_response(),
    }
}

/// Renders `text` as a QR code in SVG. Upper case and digits encode most densely.
pub(super) fn render_svg(text: &[u8]) -> Option<String> {
    let code = QrCode::with_error_correction_level(text, EcLevel::M).ok()?;
    let (width, mut dark) = (code.width(), String::new());
    for (at, color) in code.to_colors().into_iter().enumerate() {
        if color == Color::Dark {
            // Writing to a string cannot fail.
            let _ = write!(dark, "M{} {}h1v1h-1z", at % width + MARGIN, at / width + MARGIN);
        }
    }
    let side = width + 2 * MARGIN;
    Some(format!("<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {side} {side}\"><path d=\"{dark}\"/></svg>"))
}
