# arrays.py
from io import BytesIO

import anyio
import numpy as np

from mpreg_client import Client, register_type


def save(array: np.ndarray) -> bytes:
    np.save(file := BytesIO(), array, allow_pickle=False)
    return file.getvalue()


register_type(np.ndarray, sent_as=bytes, enc_hook=save, dec_hook=lambda kind, data: np.load(BytesIO(data)))


class Matrices:
    async def transpose(self, matrix: np.ndarray) -> np.ndarray:
        return matrix.T


async def main(*hubs: str) -> None:
    async with Client(*hubs) as client:
        await client.serve_all(Matrices, Matrices())
        turned = await client.stub(Matrices).transpose(np.ones((2, 3), np.float32))
        print(turned.shape, turned.dtype)


if __name__ == "__main__":
    anyio.run(main, "hub-1:8084", "hub-2:8084")
