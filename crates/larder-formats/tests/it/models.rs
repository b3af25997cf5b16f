// SPDX-License-Identifier: Apache-2.0
//! Model headers. The files were written by the Python packages safetensors 0.8 and gguf 0.19. The
//! data of each tensor starts with its name.

use std::ops::ControlFlow::{Break, Continue};

use larder_formats::model_tensors;

const FILES: [&[u8]; 3] = [
    include_bytes!("model_files/model.safetensors"),
    include_bytes!("model_files/little-endian.gguf"),
    include_bytes!("model_files/big-endian.gguf"),
];

#[test]
fn tensors_are_found_by_reading_only_what_the_parser_asks_for() {
    for file in FILES {
        let mut end = 0;
        let mut tensors = loop {
            match model_tensors(&file[..end], file.len() as u64).unwrap() {
                Break(tensors) => break tensors,
                Continue(needed) => {
                    assert!(needed as usize > end);
                    end = needed as usize;
                }
            }
        };
        for (name, offset) in &tensors {
            assert!(*offset as usize >= end);
            assert!(file[*offset as usize..].starts_with(name.as_bytes()), "{name}");
        }
        tensors.sort();
        let names: Vec<&str> = tensors.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["blk.10.weight", "blk.2.weight", "output.weight"]);
        assert!(model_tensors(&file[..end - 1], end as u64 - 1).is_err(), "truncated");
    }
}

#[test]
fn a_damaged_header_never_points_outside_the_file() {
    for file in FILES {
        let length = file.len() as u64;
        for (at, damage) in (0..file.len() - 8).flat_map(|at| [(at, 0), (at, 0xff), (at, 9)]) {
            for width in [1, 8] {
                let mut file = file.to_vec();
                file[at..at + width].fill(damage);
                match model_tensors(&file, length) {
                    Ok(Break(tensors)) => assert!(tensors.iter().all(|it| it.1 <= length)),
                    Ok(Continue(needed)) => panic!("asks for {needed} of {length} bytes"),
                    Err(_) => {}
                }
            }
        }
    }
}

#[test]
fn other_formats_and_huge_counts_are_rejected_by_their_first_bytes() {
    let gguf = [b"GGUF\x03\0\0\0".as_slice(), &[0xff; 16]].concat();
    for start in [&gguf[..], &[0; 24], b"PAR1 and twenty more bytes", b"PK\x03\x04\x14\0\0\0{"] {
        assert!(model_tensors(start, 1 << 40).is_err(), "{start:?}");
    }
}

#[test]
fn deeply_nested_arrays_are_rejected() {
    let none = 0_u64.to_le_bytes();
    let one = 1_u64.to_le_bytes();
    let array = 9_u32.to_le_bytes();
    let mut file = [b"GGUF\x03\0\0\0".as_slice(), &none, &one, &none, &array].concat();
    file.extend([array.as_slice(), &one].concat().repeat(100_000));
    assert_eq!(model_tensors(&file, 1 << 40), Err("arrays are nested too deeply"));
}
