"""Downloads a small model of the Llama architecture with SmolLM's tokenizer, and converts it for llama.cpp.

    pip install gguf huggingface_hub
    python to_gguf.py HuggingFaceTB/SmolLM2-135M-Instruct smol.gguf

The converter of llama.cpp knows all other models, and needs PyTorch.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import gguf
import numpy
from huggingface_hub import snapshot_download

FILES = ["config.json", "tokenizer.json", "tokenizer_config.json", "model.safetensors"]


def tensors(file: Path) -> Iterator[tuple[str, Any]]:
    """Yield the weights of a safetensors file in bfloat16, which is the upper half of a float32."""
    data = file.read_bytes()
    start = 8 + int.from_bytes(data[:8], "little")
    for name, it in json.loads(data[8:start]).items():
        if name != "__metadata__":
            begin, end = it["data_offsets"]
            halves = numpy.frombuffer(data, numpy.uint16, (end - begin) // 2, start + begin)
            yield name, (halves.astype(numpy.uint32) << 16).view(numpy.float32).reshape(it["shape"])


def add_shape(writer: Any, config: dict[str, Any]) -> None:
    writer.add_context_length(config["max_position_embeddings"])
    writer.add_embedding_length(config["hidden_size"])
    writer.add_feed_forward_length(config["intermediate_size"])
    writer.add_block_count(config["num_hidden_layers"])
    writer.add_head_count(config["num_attention_heads"])
    writer.add_head_count_kv(config["num_key_value_heads"])
    writer.add_layer_norm_rms_eps(config["rms_norm_eps"])
    writer.add_rope_freq_base(config["rope_theta"])


def add_tokenizer(writer: Any, config: dict[str, Any], tokenizer: dict[str, Any], template: str) -> None:
    vocabulary, special = tokenizer["model"]["vocab"], {it["content"] for it in tokenizer["added_tokens"]}
    tokens = sorted(vocabulary, key=vocabulary.get)
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("smollm")
    writer.add_token_list(tokens)
    writer.add_token_types([gguf.TokenType.CONTROL if it in special else gguf.TokenType.NORMAL for it in tokens])
    writer.add_token_merges([it if isinstance(it, str) else " ".join(it) for it in tokenizer["model"]["merges"]])
    writer.add_bos_token_id(config["bos_token_id"])
    writer.add_eos_token_id(config["eos_token_id"])
    writer.add_add_bos_token(False)
    writer.add_chat_template(template)


def add_weights(writer: Any, config: dict[str, Any], file: Path) -> None:
    """Matrices get 8 bits. For rotary embeddings, llama.cpp pairs adjacent rows of a head, and not its two halves."""
    names, q8 = (
        gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config["num_hidden_layers"]),
        gguf.GGMLQuantizationType.Q8_0,
    )
    rows = config["hidden_size"] // config["num_attention_heads"]
    for name, found in tensors(file):
        is_rotated = name.endswith(("q_proj.weight", "k_proj.weight"))
        weights = (
            found.reshape(-1, 2, rows // 2, found.shape[1]).swapaxes(1, 2).reshape(found.shape) if is_rotated else found
        )
        target = names.get_name(name, try_suffixes=(".weight",))
        if weights.ndim == 1:
            writer.add_tensor(target, weights)
        else:
            writer.add_tensor(target, gguf.quants.quantize(weights, q8), raw_dtype=q8)


def main(repository: str, output: str) -> None:
    folder = Path(snapshot_download(repository, allow_patterns=FILES))
    config, tokenizer, chat = (json.loads((folder / name).read_bytes()) for name in FILES[:3])
    writer = gguf.GGUFWriter(output, "llama")
    add_shape(writer, config)
    add_tokenizer(writer, config, tokenizer, chat["chat_template"])
    add_weights(writer, config, folder / FILES[3])
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
    print(f"wrote {output}")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
